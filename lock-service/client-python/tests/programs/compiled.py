"""Callers that test_misuse.py compiles with Cython, so that they have neither frames nor bytecode."""


def hold(new_lock, tokens):
    with new_lock() as lock:
        tokens.append(lock.token)
    with new_lock().acquire() as lock:
        tokens.append(lock.token)


async def hold_in_task(new_lock, tokens):
    async with new_lock() as lock:
        tokens.append(lock.token)
    async with await new_lock().acquire() as lock:
        tokens.append(lock.token)
