"""Operations on a data folder while no node runs on it.

    alone        pure: the identity and entries of a node that is the only member of a new cluster
    restoring    makes a data folder from a backup
    existing     asks the other nodes whether there is a cluster, before a restore
    looking      tells how much data a node has, to choose the one to recover from
    recovering   makes one surviving node the only member of a new cluster

A node never does any of this by itself: an operator orders it.
"""
