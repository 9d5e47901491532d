"""The images of the node, made without Docker or a registry."""

import hashlib
import json
import os
import re
import shutil
import subprocess
import tarfile
import tempfile
from pathlib import Path

from control_plane import ROOT, Json, run

PAUSE = "localhost/pause:1"
BELLWETHER = "docker.io/library/bellwether:0.6.0"
GATEWAY = "docker.io/library/bellwether-gateway:0.6.0"
PYTHON = "docker.io/library/python:3.13-alpine"
REDIS = "docker.io/library/redis:8-alpine"
POSTGRES = "docker.io/library/postgres:18-alpine"
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


def load(name: str, root: Path, config: Json) -> None:
    """Gives containerd the files below `root` as an image with one layer, in the format of `docker save`."""
    with tempfile.TemporaryDirectory(dir="/var/lib") as temporary:
        folder = Path(temporary)
        run(f"tar -C '{root}' -cf {folder}/layer.tar .")
        with open(folder / "layer.tar", "rb") as layer:
            layers = {"type": "layers", "diff_ids": [f"sha256:{hashlib.file_digest(layer, 'sha256').hexdigest()}"]}
        image = {"architecture": ARCHITECTURES[os.uname().machine], "os": "linux", "config": config, "rootfs": layers}
        (folder / "config.json").write_text(json.dumps(image))
        (folder / "manifest.json").write_text(json.dumps([{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]))
        with tarfile.open(folder / "image.tar", "w") as archive:
            for file in ["config.json", "manifest.json", "layer.tar"]:
                archive.add(folder / file, file)
        run(f"ctr -n k8s.io images import {folder}/image.tar")


def load_bellwether(binary: Path, name: str = BELLWETHER, gateway: Path | None = None) -> None:
    """Makes the image as the Dockerfile does after the build. With `gateway`, the image has the controller too."""
    text = (ROOT / "Dockerfile").read_text()

    def rest_of(beginning: str) -> str:
        return re.findall(f"{beginning}(.*)", text)[0]

    with tempfile.TemporaryDirectory(dir="/var/lib") as temporary:
        root = Path(temporary, "image")
        subprocess.run([ROOT / "deploy/docker/files.sh", root, binary], check=True)
        if gateway:
            subprocess.run(["install", "-s", gateway, root / "bellwether-gateway"], check=True)
        config = {"User": rest_of("\nUSER "), "Entrypoint": json.loads(rest_of("\nENTRYPOINT ")), "Cmd": json.loads(rest_of("\nCMD "))}
        load(name, root, config)


def copy_libraries(linked: list[Path], conda: Path, root: Path) -> None:
    libraries = set(re.findall(r"(/\S+) \(0x", subprocess.check_output(["ldd", *linked], text=True)))
    libraries |= set(re.findall(r"=> (/\S+/lib(?:resolv|rt|nss_dns|nss_files)\.so\.\d)$", run("ldconfig -p"), re.MULTILINE))
    for library in map(Path, libraries):
        copy = root / "usr/local/lib" / library.name if library.is_relative_to(conda) else root / library.relative_to("/")
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(library, copy)


def copy_busybox(programs: Path, root: Path) -> None:
    (root / "bin").mkdir(parents=True)
    busybox = shutil.copy(next(programs.glob("debian/**/bin/busybox")), root / "bin")
    for applet in set(run(f"{busybox} --list").split()) - {"busybox"}:
        (root / "bin" / applet).symlink_to("busybox")


def load_postgres(programs: Path) -> None:
    """A stand-in with the programs and the user of the public image."""
    with tempfile.TemporaryDirectory(dir="/var/lib") as temporary:
        root, conda = Path(temporary, "image"), programs / "conda"
        copy_busybox(programs, root)
        linked = [conda / "bin" / name for name in ["postgres", "initdb", "pg_ctl", "pg_basebackup", "pg_isready", "psql"]]
        linked += [conda / f"lib/{name}.so" for name in ["plpgsql", "dict_snowball", "libpqwalreceiver"]]
        for file in linked:
            copy = root / "usr/local" / file.relative_to(conda)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file, copy)
        copy_libraries(linked, conda, root)
        shutil.copytree(conda / "share", root / "usr/local/share", ignore=shutil.ignore_patterns("doc", "man", "locale", "terminfo"))
        (root / "etc").mkdir()
        (root / "etc/passwd").write_text("postgres:x:70:70::/tmp:/bin/sh\n")
        (root / "tmp").mkdir()
        (root / "tmp").chmod(0o1777)
        # The programs look for their files where they were installed.
        prefix = root / Path(run(f"{conda}/bin/pg_config --sharedir").strip()).parent.relative_to("/")
        prefix.parent.mkdir(parents=True, exist_ok=True)
        prefix.symlink_to("/usr/local")
        load(POSTGRES, root, {"Cmd": ["postgres"]})


def load_stand_ins(programs: Path) -> None:
    """The image for sandboxes, and Python and Redis with BusyBox in place of the public images. They also run programs from a volume."""
    with tempfile.TemporaryDirectory(dir="/var/lib") as temporary:
        root = Path(temporary, "image")
        copy_busybox(programs, root)
        load(PAUSE, root, {"User": "65535", "Entrypoint": ["/bin/sleep", "2147483647"]})

        conda, local = programs / "conda", root / "usr/local"
        unused = shutil.ignore_patterns("site-packages", "test", "idlelib", "ensurepip", "tkinter", "_tkinter*", "config-*")
        shutil.copytree(conda / "lib/python3.13", local / "lib/python3.13", ignore=unused)
        (local / "bin").mkdir()
        shutil.copy(conda / "bin/python3", local / "bin")
        linked = [conda / "bin/python3", *conda.glob("lib/python3.13/lib-dynload/_[a-s]*.so"), *conda.glob("lib/python3.13/lib-dynload/z*")]
        copy_libraries(linked, conda, root)
        (root / "etc").mkdir()
        (root / "etc/passwd").write_text("root:x:0:0::/:/bin/sh\napp:x:1000:1000::/tmp:/bin/sh\n")
        (root / "tmp").mkdir()
        (root / "tmp").chmod(0o1777)
        load(PYTHON, root, {"Cmd": ["python3"]})

        shutil.rmtree(local)
        (local / "bin").mkdir(parents=True)
        linked = [conda / "bin/redis-server", conda / "bin/redis-cli"]
        for program in linked:
            shutil.copy(program, local / "bin")
        copy_libraries(linked, conda, root)
        load(REDIS, root, {"Cmd": ["redis-server"]})
