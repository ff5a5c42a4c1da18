"""What every run of a workflow has, whichever driver calls it. Nothing here sends or waits.

run                      its phase, and how it ends. It owns the next three, which know it as a type
replay exchange cancel   the names that it has used | its requests | where its cancel is raised
waits                    what it can wait for, and the command that suspends it
linger                   when it waits for a signal without being suspended
attempts                 the calls of a step's function, and its retries
results values           what is stored for a step, and read again | types, codecs and encryption
history host errors      the stored steps | the process around a run | what its code may catch
"""
