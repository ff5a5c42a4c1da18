"""Stores the plain tasks of a backlog in shared records, from their submit until their removal.

- A *page* holds up to 64 consecutive tasks of one queue and priority. Its number is the sequence
  number of its first task.
- A *row* is one task of a page. Its *address* combines the page's number and the row's position.
- A page is *open* while it takes new rows.
- A page's *front* is its first row that is still in the queue. Only the front has a place key, so a
  queue is a merge of its pages and its other tasks.
- A row can be claimed, completed and removed. Any other change *evicts* it: the task gets the
  records that it would have had without pages.

Only `TaskStore` and the check of a whole state use this package. `docs/internals/backlog.md`
explains the design.
"""
