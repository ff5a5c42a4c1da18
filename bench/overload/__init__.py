"""Measures a cluster that is offered more tasks than it can take."""
