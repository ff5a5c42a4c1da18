import random

from taskq.machine.records.sorted_keys import SortedKeys


def test_it_gives_each_key_once_and_in_order_however_seldom_it_is_read():
    chance, there, order = random.Random(1), set(), SortedKeys()
    for _ in range(300):
        for _ in range(chance.choice((1, 3, 400))):
            key = chance.randrange(600).to_bytes(2)
            if chance.random() < 0.4:
                there.discard(key)
            else:
                there.add(key)
                if order.is_kept:
                    order.add(key)
        order.update(there)
        edge = chance.randrange(600).to_bytes(2)
        after = [key for key in order.ascending(edge) if key in there]
        before = [key for key in order.descending(edge) if key in there]
        assert before[::-1] + after == sorted(there)
        assert all(key < edge for key in before)
        assert all(key >= edge for key in after)
