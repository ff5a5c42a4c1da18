"""Lets clients, the gateway and the command line submit an app's tasks without importing the app.

Workers publish the options and types of their functions in the cluster's *catalogue*. This package
reads these definitions. It validates calls against them, and gives tasks their functions' options.
"""
