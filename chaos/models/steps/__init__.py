"""The model of workflows: `rule.py` says what it shows, and `model.py` has its steps."""
