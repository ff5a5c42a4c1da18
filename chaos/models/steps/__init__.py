"""The model of workflows. `rule.py` states the rule, and `model.py` defines the transitions."""
