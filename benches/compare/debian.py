"""HAProxy and nginx of Debian testing, for `compare` and `http3`: those of Debian 12 are years older and have no QUIC.

They come through the mirror that apt already uses. Apt runs with its state in a temporary folder, and the packages are unpacked
with their own C library, so the system does not change.
"""

import pathlib
import shutil
import subprocess
import tempfile

import tools

PROGRAMS = ("haproxy", "nginx")
KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"


def unpacked(home: pathlib.Path) -> dict[str, pathlib.Path]:
    """Executables by name, which use the libraries that were unpacked with them."""
    found = {name: home / name for name in PROGRAMS}
    if all(binary.is_file() for binary in found.values()):
        return found
    tools.note(f"unpacking HAProxy and nginx of Debian testing into {home}")
    shutil.rmtree(home, ignore_errors=True)
    home.mkdir(parents=True)
    try:
        with tempfile.TemporaryDirectory(prefix="bellwether-apt-") as state:
            for package in download(pathlib.Path(state)):
                run("dpkg-deb", "--extract", package, home)
        loader = next(home.glob("usr/lib/*/ld-linux*.so.*"))
        patchelf = (loader, "--library-path", loader.parent, home / "usr/bin/patchelf")
        for name, binary in found.items():
            original = home / "usr/sbin" / name
            run(*patchelf, "--set-interpreter", loader, original)
            run(*patchelf, "--force-rpath", "--set-rpath", loader.parent, original)
            run(original, "-v")
            original.rename(binary)
    except (OSError, subprocess.SubprocessError, StopIteration) as problem:
        raise tools.Missing(f"no peers of Debian testing; --alone needs none: {getattr(problem, 'stderr', None) or problem}") from problem
    return found


def download(state: pathlib.Path, packages: tuple[str, ...] = (*PROGRAMS, "patchelf")) -> list[pathlib.Path]:
    mirrors = run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian").split()
    if not mirrors:
        raise tools.Missing("apt has no package lists of Debian")
    for folder in ("lists/partial", "archives/partial", "empty"):
        (state / folder).mkdir(parents=True)
    (state / "status").touch()
    (state / "sources.list").write_text(f"deb [signed-by={KEYRING} target=Packages] {mirrors[0]} testing main\n")
    (state / "apt.conf").write_text(f"""
Dir::State "{state}";
Dir::State::status "{state}/status";
Dir::Cache "{state}";
Dir::Log "{state}";
Dir::Etc::sourcelist "{state}/sources.list";
Dir::Etc::sourceparts "{state}/empty";
// The system's hooks would update its own databases.
#clear APT::Update;
#clear APT::Default-Release;
""")
    apt = ("apt-get", "-c", state / "apt.conf")
    run(*apt, "update", "--error-on=any")
    run(*apt, "install", "--download-only", "--yes", "--no-install-recommends", *packages)
    return sorted(state.glob("archives/*.deb"))


def run(*command: pathlib.Path | str) -> str:
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=True, timeout=600).stdout
