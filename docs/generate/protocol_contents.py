"""Assigns each message and record of the protocol to a page.

A new message is documented without an entry here. It goes to the page of its module, or else to
the page about tasks.
"""

from collections.abc import Iterator
from functools import cache

import taskq.messages  # noqa: F401  # fills the registry
from taskq.errors import Refusal
from taskq.fields import kinds_of, record_in
from taskq.registry import MESSAGE_OF, MESSAGES, Message, Sort

PUBLIC_MESSAGES = [
    message for _, message in sorted(MESSAGES.items()) if message.sort is not Sort.INTERNAL
]

# The only page that is committed. It has what every client and worker needs.
MAIN_PAGE = "protocol"

# The pages that describe messages, and the messages with which each begins. The others follow in
# the order of their codes.
LEADING_MESSAGES = {
    MAIN_PAGE: (
        "Hello Ping SubmitTask QueryStatus CancelTask RegisterWorker ClaimTask Heartbeat TaskResult"
        " Nack CancelRequested DeregisterWorker"
    ),
    "connections": "Withdraw",
    "tasks": "SubmitTasks Enqueue",
    "workers": (
        "ExtendLease TaskResults Ack RunAgain RetryAfter ReturnTasks ListWorkers StopWorker"
        " ReportDeploy ReportShutdownTimeout"
    ),
    "queues": (
        "ListQueues CreateQueue PutQueue PauseQueue ResumeQueue PurgeQueue DeleteQueue"
        " GetStats GetHistory ListTaskNames"
    ),
    "search": (
        "SearchTasks CountTasks ListTasks ListArguments FindTasks DescribeTask ExplainTasks"
        " ExplainQueues ListUnknownTasks ListWaits ListFailures ListDead RedriveDead DeleteDead"
        " PreviewActions"
    ),
    "workflows": "LoadSteps PutSteps Wait Restart ReadSteps RedriveFrom RedriveKeepingKeys",
    "flow-control": "PutLimit ListLimits DeleteLimit CloseLimit",
    "schedules": "PutSchedule GetSchedule ListSchedules",
    "output": "",
    "maps": "",
    "functions": "",
    "cluster": (
        "GetCluster TransferLeadership AddMember RemoveMember UpgradeCluster BeginBackup"
        " ReadBackup EndBackup"
    ),
}
_PAGE_OF_MODULE = {
    "taskq.messages.actions": "search",
    "taskq.messages.catalogue": "functions",
    "taskq.messages.flow": "flow-control",
    "taskq.messages.mailbox": "workflows",
    "taskq.messages.maps": "maps",
    "taskq.messages.needed": "workers",
    "taskq.messages.output": "output",
    "taskq.messages.schedules": "schedules",
    "taskq.messages.search": "search",
    "taskq.messages.steps": "workflows",
}


def path_of(page: str) -> str:
    """Returns the path of a page in `docs/reference/`."""
    return f"{page}.md" if page == MAIN_PAGE else f"protocol/{page}.md"


def messages_on(page: str) -> list[Message]:
    """Returns the messages that a page describes, in order."""
    messages = {message.name: message for message in PUBLIC_MESSAGES if _page_of(message) == page}
    leading = [messages.pop(name) for name in LEADING_MESSAGES[page].split()]
    return [*leading, *messages.values()]


def records_on(page: str) -> list[type]:
    """Returns the replies and nested records that a page describes, in order."""
    return [record for record, home in _pages_of_records().items() if home == page]


def link_to(shape: type) -> str:
    """Returns a link to the section about a message or record."""
    page = _page_of(MESSAGE_OF[shape]) if shape in MESSAGE_OF else _pages_of_records()[shape]
    return f"[{shape.__name__}](reference/{path_of(page)}#{shape.__name__.lower()})"


def _page_of(message: Message) -> str:
    for page, names in LEADING_MESSAGES.items():
        if message.name in names.split():
            return page
    return _PAGE_OF_MODULE.get(message.shape.__module__, "tasks")


@cache
def _pages_of_records() -> dict[type, str]:
    """Maps each record to the first page that has a message which uses it."""
    pages: dict[type, str] = {Refusal: MAIN_PAGE}
    for page in LEADING_MESSAGES:
        for message in messages_on(page):
            for shape in _with_nested(message.shape, message.reply, message.member):
                if shape not in MESSAGE_OF:
                    pages.setdefault(shape, page)
    return pages


def _with_nested(*shapes: type | None) -> Iterator[type]:
    """Yields each shape, followed by the records in its fields at any depth."""
    for shape in shapes:
        if shape is not None:
            yield shape
            yield from _with_nested(*map(record_in, kinds_of(shape).values()))
