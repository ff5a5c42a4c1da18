"""Authentication and authorization of clients, and the audit log."""
