"""The page at `/`: people look at the cluster in a browser, and act on it.

    browser --files/--> routes.py --session.py: whose key--> views/, scans.py, actions.py --> broker

    views/       what is asked every 2 s; survey.py and shared.py ask once, however many look
    scans.py     one page of a search or count
    actions.py   what people have confirmed; groups.py selects dead tasks below feature level 3

`docs/page.md` is for its users.
"""
