"""The page at `/`: people look at the cluster in a browser, and act on it.

    browser --files/--> routes.py --session.py: whose key--> views, searches, actions --> asking.py

    views.py     what is asked every 2 s; task.py and failures.py have the two largest views
    survey.py    what stands above every view, asked once however many look
    search.py    the search box, and one page of a search or count
    actions.py   what people have confirmed

`docs/page.md` is for its users.
"""
