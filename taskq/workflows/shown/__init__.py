"""Workflows as the command line and the web page show them. Nothing here runs one."""
