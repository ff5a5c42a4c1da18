"""The manual. It is a package so that `docs.site`, which builds it, has one name for all tools."""
