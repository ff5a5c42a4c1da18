"""What describes REST: the OpenAPI document, the table of routes, and the page to try them."""
