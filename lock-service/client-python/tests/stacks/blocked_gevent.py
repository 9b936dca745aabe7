"""Under gevent, a call that does not yield stops the renewals. The lock must then count as lost."""

from gevent import monkey

monkey.patch_all()

import palisade  # noqa: E402

lock = palisade.Client(timeout=60).lock("blocked", ttl=5).acquire()
monkey.get_original("time", "sleep")(5)
print(lock.held)
