import palisade


def observe(observation: palisade.Observation) -> None:
    print(f"{observation.kind} {','.join(observation.locks)} after {observation.duration:.3f} s")


client = palisade.Client(observer=observe)
with client.lock("invoices"):
    pass
client.close()  # waits until the observer has heard of everything
