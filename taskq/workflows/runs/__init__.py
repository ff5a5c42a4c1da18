"""The state of a workflow's run, shared by plain functions and coroutines.

A *run* is one call of the workflow's function, and a *step* is a named piece of work whose result
is stored. These modules decide what a run stores and reads. A *driver* (`blocking.py` or
`coroutines/conductor.py`) sends the requests, and does the waiting. The main modules are:

    run        the run's phase and its end; `Run` owns the other parts
    history    the steps that earlier runs have stored
    replay     the steps that this run has reached
    exchange   the requests to the cluster
    reader     the reads of stored steps
    pending    the new steps that have not been sent
    cancel     where a cancellation is raised
    waits      what a run can wait for, and the command that suspends it
    linger     when a run waits for a signal or a child without being suspended
    mailbox    the signals that a run reads and answers
    attempts   the calls of a step's function, and its retries
    results    what is stored when a step ends
    values     how values are serialized and encrypted
    undos      the compensation that a workflow declares
    host       the services of the process around a run
    errors     the exceptions that a workflow's code may receive
"""
