"""Creates an https client, forks, and lets gevent patch, in the order of `gunicorn --preload --worker-class gevent`."""

import os
import shutil
import sys
import tempfile

import palisade

url, certificates = sys.argv[1:]
# A worker may not be allowed to read the files.
with tempfile.TemporaryDirectory() as folder:
    shutil.copytree(certificates, folder, dirs_exist_ok=True)
    files = {"ca": f"{folder}/node.crt", "certificate": f"{folder}/client.crt", "key": f"{folder}/client.key"}
    client = palisade.Client(url, timeout=30, **files)
if os.fork():
    os.wait()
else:
    from gevent import monkey

    monkey.patch_all()
    print(client.holders("a"), flush=True)
    os._exit(0)
