"""Lists the task names and lanes that the cluster knows, so that a dialog can point out a typo."""

from cluster.gateway.page.asking import Asker, Params
from cluster.gateway.page.functions import queues_by_name
from taskq.limits import LIST_LIMIT_MAX
from taskq.messages.actions import ListTaskNames
from taskq.messages.flow import ListLanes


async def known_names(asker: Asker, _params: Params) -> dict[str, object]:
    """Returns the first few thousand `names` of stored tasks and published functions, and `lanes`.

    `complete` is false if the cluster may know more.
    """
    name_pages = await asker.first_pages(ListTaskNames(limit=LIST_LIMIT_MAX))
    lane_pages = await asker.first_pages(ListLanes(limit=LIST_LIMIT_MAX))
    names = {view.name for page in name_pages for view in page.names}
    names.update(await queues_by_name(asker, None))
    lanes = {view.lane for page in lane_pages for view in page.lanes}
    last_page = name_pages[-1]
    has_all_names = last_page.after is None and not (last_page.unlisted or last_page.counting)
    return {
        "names": sorted(filter(None, names)),
        "lanes": sorted(filter(None, lanes)),
        "complete": has_all_names and lane_pages[-1].after is None,
    }
