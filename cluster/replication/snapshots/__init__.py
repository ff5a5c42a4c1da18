"""Sends a whole state from the leader to a node that needs entries which the log no longer has
(A11).

    messages   pure: the messages between the two
    sender     the leader: its transfers, and their repetition after a failure
    receiver   the follower: which transfer it accepts, and its installation
    exchange   both sides of one node
    faces      the interface to the storage

    leader                                    follower
    BEGIN index, terms              ---->
    CHUNK 0, CHUNK 1, ...           ---->     written aside
                                    <----     TAKEN 0, TAKEN 1, ...
    END count, crc                  ---->     checked, synced, swapped in, opened
                                    <----     INSTALLED index
    STOP why                        <--->     at any time

Every message names the stream: the leader's term and a number that it never uses twice. Nothing
here knows Raft: the caller tells the term and the applied index, and asks which entries must stay
in the log.
"""
