"""Runs the API server's pods in Podman, and reports their readiness. Usage: pods.py DIRECTORY

It imitates a kubelet and cluster DNS only as far as the chart needs. It never restarts a container,
so a broker that exits fails the test.
"""

import base64
import itertools
import json
import os
import re
import subprocess
import sys
import time
from pathlib import Path


def run(*command):
    return subprocess.check_output(command, text=True)


def get(*what):
    return json.loads(run("kubectl", "get", "--output=json", *what))


def secret(name):
    data = get("secret", name)["data"]
    return {key: base64.b64decode(value).decode() for key, value in data.items()}


def environment(pod, container, ip):
    assert not pod["spec"]["enableServiceLinks"]
    fields = {f"metadata.labels['{key}']": it for key, it in pod["metadata"]["labels"].items()}
    fields |= {"metadata.name": pod["metadata"]["name"], "status.podIP": ip}
    env = {}
    for source in container.get("envFrom", []):
        env |= secret(source["secretRef"]["name"])
    for entry in container["env"]:
        if "valueFrom" in entry:
            env[entry["name"]] = fields.get(entry["valueFrom"]["fieldRef"]["fieldPath"], "")
        else:
            env[entry["name"]] = re.sub(r"\$\((\w+)\)", lambda it: env[it[1]], entry["value"])
    return env


def directory(pod, name):
    """Creates a volume, which belongs to root and to fsGroup."""
    [volume] = (it for it in pod["spec"]["volumes"] if it["name"] == name)
    claim = volume.get("persistentVolumeClaim")
    path = Path(sys.argv[1], claim["claimName"] if claim else pod["metadata"]["uid"], name)
    path.mkdir(parents=True, exist_ok=True)
    os.chown(path, 0, pod["spec"]["securityContext"]["fsGroup"])
    path.chmod(0o2775)
    if claim:
        (path / "lost+found").mkdir(0o700, exist_ok=True)
    if source := volume.get("secret"):
        (path / "..data").mkdir()
        for key, value in secret(source["secretName"]).items():
            (path / key).symlink_to(f"..data/{key}")
            (path / key).write_text(value)
            (path / key).chmod(source["defaultMode"])
    return path


def dns_names(pod):
    for service in get("services")["items"]:
        name, spec = service["metadata"]["name"], service["spec"]
        if "selector" in spec and spec["selector"].items() <= pod["metadata"]["labels"].items():
            yield f"{name}.default.svc.cluster.local"
            if name == pod["spec"]["subdomain"] and spec["publishNotReadyAddresses"]:
                yield f"{pod['spec']['hostname']}.{name}.default.svc.cluster.local"


def start(pod, ip):
    spec = pod["spec"]
    [container] = spec["containers"]
    options = [
        f"--name={pod['metadata']['name']}",
        f"--hostname={spec['hostname']}",
        f"--network=pods:ip={ip}",
        f"--stop-timeout={spec['terminationGracePeriodSeconds']}",
        "--user={runAsUser}:{runAsGroup}".format(**spec["securityContext"]),
        f"--group-add={spec['securityContext']['fsGroup']}",
        f"--read-only={container['securityContext']['readOnlyRootFilesystem']}",
        *("--read-only-tmpfs=false", "--image-volume=ignore", "--no-healthcheck"),
        *("--cap-drop=ALL", "--security-opt=no-new-privileges", "--pull=never"),
        *(f"--network-alias={name}" for name in dns_names(pod)),
        *(f"--env={key}={value}" for key, value in environment(pod, container, ip).items()),
    ]
    for mount in container["volumeMounts"]:
        mode = "ro" if mount.get("readOnly") else "rw"
        options.append(f"--volume={directory(pod, mount['name'])}:{mount['mountPath']}:{mode}")
    return run("podman", "run", "-d", *options, container["image"], *container["args"]).strip()


def passes(pod, ip, probe):
    [container] = pod["spec"]["containers"]
    request, timeout = container[probe]["httpGet"], container[probe]["timeoutSeconds"]
    [port] = (it["containerPort"] for it in container["ports"] if it["name"] == request["port"])
    url = f"{request['scheme']}://{ip}:{port}{request['path']}"
    curl = ["curl", "-fks", "--noproxy", "*", f"-m{timeout}", url]
    return subprocess.call(curl, stdout=subprocess.DEVNULL) == 0


def report(pod, ip):
    """Sets the condition Ready, and one of this program's own, Live."""
    is_live = passes(pod, ip, "startupProbe") and passes(pod, ip, "livenessProbe")
    is_ready = is_live and passes(pod, ip, "readinessProbe")
    new = {"Live": str(is_live), "Ready": str(is_ready)}
    if new != {it["type"]: it["status"] for it in pod["status"].get("conditions", [])}:
        now = time.strftime("%FT%TZ", time.gmtime())
        conditions = [{"type": it, "status": new[it], "lastTransitionTime": now} for it in new]
        status = {"phase": "Running", "podIP": ip, "conditions": conditions}
        # The request fails if the pod has been replaced.
        patch = json.dumps({"metadata": {"uid": pod["metadata"]["uid"]}, "status": status})
        name = pod["metadata"]["name"]
        subprocess.call(["kubectl", "patch", "pod", name, "--subresource=status", "-p", patch])


addresses = (f"10.244.1.{number}" for number in itertools.count(1))
running = {}
while True:
    pods = {pod["metadata"]["uid"]: pod for pod in get("pods")["items"]}
    for uid in running.keys() - pods.keys():
        container, _ = running.pop(uid)
        run("podman", "stop", container)
        assert run("podman", "wait", container) == "0\n", "a broker failed to shut down"
        run("podman", "rm", container)
    for uid, pod in pods.items():
        if uid not in running:
            ip = next(addresses)
            running[uid] = start(pod, ip), ip
        report(pod, running[uid][1])
    time.sleep(1)
