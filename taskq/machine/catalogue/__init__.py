"""The functions that workers have published. Their definitions are opaque bytes here."""
