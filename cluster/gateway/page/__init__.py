"""The page at `/`: people look at the cluster in a browser, and act on it.

    browser --files/--> routes.py --session.py: whose key--> views.py, actions.py --> the broker
                                    survey.py, shared.py: asked once, however many look

`docs/page.md` is for its users.
"""
