"""Transfers snapshots from the Raft leader to followers.

A *snapshot* is a copy of the leader's whole state. A follower needs one if the entries that it
lacks are no longer in the leader's log.

    leader                           follower
    Begin                   ---->
    Chunk 0, Chunk 1, ...   ---->    writes the chunks next to its current state
                            <----    Taken 0, Taken 1, ...
    End                     ---->    verifies, syncs and installs the snapshot
                            <----    Installed

Either side can send `Stop` at any time. Every message identifies its transfer by the leader's term
and a serial number.

`sender.py` implements the leader's side, and `receiver.py` the follower's. Neither depends on the
Raft code. Their caller supplies the term and the applied index, and asks which entries the log must
keep.

See rule A11 in `cluster/DESIGN.md`.
"""
