"""Lists the task names and lanes that the cluster knows, so that a dialog can point out a typo."""

from cluster.gateway.page.asking import JOINED_COUNT, Asker, Params
from cluster.gateway.page.functions import queues_by_name
from taskq.limits import LIST_LIMIT_MAX
from taskq.messages.actions import ListTaskNames
from taskq.messages.flow import ListLanes


async def known_names(asker: Asker, _params: Params) -> dict[str, object]:
    """Returns the first few thousand `names` of stored tasks and published functions, and `lanes`.

    `complete` is false if the cluster may know more.
    """
    names = set(await queues_by_name(asker, None))
    lanes = set()
    name_query = ListTaskNames(limit=LIST_LIMIT_MAX)
    lane_query = ListLanes(limit=LIST_LIMIT_MAX)
    for _ in range(JOINED_COUNT):
        name_page = await asker.ask(name_query)
        names.update(view.name for view in name_page.names)
        if name_page.after is None:
            break
        name_query = name_query._replace(after=name_page.after)
    for _ in range(JOINED_COUNT):
        lane_page = await asker.ask(lane_query)
        lanes.update(view.lane for view in lane_page.lanes)
        if lane_page.after is None:
            break
        lane_query = lane_query._replace(after=lane_page.after)
    has_all_names = name_page.after is None and not (name_page.unlisted or name_page.counting)
    return {
        "names": sorted(filter(None, names)),
        "lanes": sorted(filter(None, lanes)),
        "complete": has_all_names and lane_page.after is None,
    }
