"""Creates a single broker's data folder from a backup, in which only selected tasks can run.

The folder has the backup's whole state, so the selected tasks are unchanged. Entries at the end of
its log end all other tasks, and the node applies them before it serves any request.
"""

from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from pathlib import Path

from cluster.replication.offline.alone import entries_alone, identity_alone, stand_ins
from cluster.replication.offline.at_most_once import DueTaskSearch
from cluster.replication.offline.restoring import ACT, copy_state
from cluster.replication.raft.raft import REGULAR
from cluster.storage.folder.rights import writing_privately
from cluster.storage.offline.new_folder import NewFolder
from taskq.backup.contents import Contents
from taskq.backup.file_format import BackupReader
from taskq.backup.lost_tasks import LostTaskSearch, Selection
from taskq.machine.records.entry import encode_entry
from taskq.machine.store.task import Task

# The id that `taskq up` gives to a single broker.
_NODE_ID = "node1"


def salvage(
    reader: BackupReader,
    path: Path,
    search: LostTaskSearch,
    select: Callable[[], Selection],
    on_progress: Callable[[int], None],
) -> Selection:
    """Creates the folder at `path`. The errors are those of `restore`, and those of `select`.

    `select` is called when `search` has seen the whole backup. The result is its selection, whose
    `dead_count` also includes the tasks that die because they have `at_most_once`.
    """
    head = reader.head
    due_search = DueTaskSearch()

    def take_record(key: bytes, record: bytes) -> None:
        search.take_record(key, record)
        due_search.take_record(key, record)

    def take_task(task: Task) -> None:
        search.take_task(task)
        due_search.take_task(task)

    contents = Contents(take_record, take_task)
    with closing(NewFolder(path, ACT)) as folder, writing_privately(path):
        copy_state(reader, folder, contents, on_progress)
        selection = select()
        _, last_term = head.terms
        term = last_term + 1
        stamps = contents.elapsed_ms, contents.wall_ms
        entries = [
            *stand_ins(head.index, head.terms),
            *entries_alone(_NODE_ID, "", (head.index, last_term), stamps),
        ]
        last_index, _, _ = entries[-1]
        for index, commands in enumerate(search.dropping_commands(selection), last_index + 1):
            entries.append((index, term, REGULAR + encode_entry(*stamps, commands, contents.level)))
        due_tasks = due_search.result(contents.level, stamps)
        due_ids = [task_id for task_id in due_tasks.ids if task_id in selection.kept]
        # This may raise the feature level. It needs no consent, because the copy is temporary.
        entries += replace(due_tasks, ids=due_ids).entries_after(entries[-1], stamps)
        folder.finish(identity_alone(_NODE_ID, member=False), entries, term)
    return replace(selection, dead_count=selection.dead_count + len(due_ids))
