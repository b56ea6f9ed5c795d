"""A real Ray cluster on this machine, in a process of its own: a head, and a node that does the work.

The node has one core and, as far as Ray knows, one GPU.

It prints its address, then obeys: "lose" kills that node at once and adds another, the end of input ends the cluster.
"""

import contextlib
import importlib.util
import os
import socket
import subprocess
import sys
from types import SimpleNamespace

import pytest


def missing():
    """Why no Ray can be started here, or ""."""
    return "" if importlib.util.find_spec("ray") else "no ray: pip install ray"


@contextlib.contextmanager
def ray_cluster(folder):
    """Starts it, its logs in `folder`, and ends it.

    All of it stays on loopback (see conftest.py). Left to itself, Ray's head asks the metadata addresses of clouds
    where it runs, unless its home folder has a configuration, and tells its makers that usage reports are disabled.
    """
    (folder / "ray_bootstrap_config.yaml").write_text("{}")
    with socket.socket() as nobody, (folder / "ray.log").open("w") as log:
        nobody.bind(("127.0.0.1", 0))  # held, and never listening
        url = f"http://127.0.0.1:{nobody.getsockname()[1]}"
        settings = {"HOME": str(folder), "RAY_USAGE_STATS_ENABLED": "0", "RAY_USAGE_STATS_REPORT_URL": url}
        settings["RAY_worker_niceness"] = "0"  # at Ray's low priority, other tests leave its workers no time
        settings["CUDA_VISIBLE_DEVICES"] = "0"  # Ray refuses a node with more GPUs than this names
        env, pipe = {**os.environ, **settings, "RAY_TMPDIR": "/tmp"}, subprocess.PIPE
        process = subprocess.Popen([sys.executable, __file__], stdin=pipe, stdout=pipe, stderr=log, text=True, env=env)
        answers = (line[2:].strip() for line in process.stdout if line.startswith("> "))  # Ray prints lines too

        def lose_a_node():
            print("lose", file=process.stdin, flush=True)
            assert next(answers) == "lost"

        try:
            address = next(answers)
            with pytest.MonkeyPatch.context() as patch:  # a client needs the token that the head has created
                patch.setenv("RAY_AUTH_TOKEN_PATH", str(folder / ".ray" / "auth_token"))
                yield SimpleNamespace(address=address, lose_a_node=lose_a_node)
        finally:
            process.stdin.close()
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(30)
            process.kill()
            process.wait()


def _serve():
    from ray.cluster_utils import Cluster

    memory = {"object_store_memory": 80 * 2**20}
    notices_loss = {"health_check_period_ms": 1000, "health_check_failure_threshold": 5}
    head = {**memory, "num_cpus": 0, "include_dashboard": False, "_system_config": notices_loss}
    cluster = Cluster(initialize_head=True, head_node_args=head)
    node = cluster.add_node(num_cpus=1, num_gpus=1, **memory)
    cluster.wait_for_nodes()
    print("> " + cluster.address, flush=True)
    for line in sys.stdin:
        if line.strip() == "lose":
            lost, node = node, cluster.add_node(num_cpus=1, num_gpus=1, **memory)
            cluster.remove_node(lost, allow_graceful=False)
            print("> lost", flush=True)
    cluster.shutdown()


if __name__ == "__main__":
    _serve()
