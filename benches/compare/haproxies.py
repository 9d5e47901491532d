"""The versions of HAProxy to compare with: the installed one, and a current one, because they differ by a third in some rows.

A current one comes from Debian's testing suite, through the mirror that apt already uses. Apt runs with its state in a
temporary folder, and the packages are unpacked with their own C library, so the system does not change.
"""

import pathlib
import shutil
import subprocess
import tempfile

import tools

CURRENT = (3, 2)
KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"


def find(given: pathlib.Path | None, cache: pathlib.Path) -> dict[str, str]:
    """Executables by version; the installed one is last."""
    installed = tools.find("haproxy")
    if given and not version(given):
        raise tools.Missing(f"--haproxy {given}: `-v` prints no version of HAProxy; name its executable")
    other = given or (None if is_current(version(installed)) else unpacked(cache))
    found = {version(other): str(other)} if other else {}
    found.setdefault(version(installed), installed)
    return found


def version(binary: pathlib.Path | str) -> str:
    """Empty for a file that does not run as HAProxy."""
    try:
        words = run(binary, "-v").split()
    except (OSError, subprocess.SubprocessError):
        return ""
    return words[2].split("-")[0] if words[:2] in (["HAProxy", "version"], ["HA-Proxy", "version"]) else ""


def is_current(number: str) -> bool:
    return bool(number) and tuple(map(int, number.split(".")[:2])) >= CURRENT


def unpacked(home: pathlib.Path) -> pathlib.Path | None:
    binary = home / "haproxy"
    if version(binary):
        return binary
    tools.note(f"unpacking HAProxy of Debian testing into {home}")
    try:
        shutil.rmtree(home, ignore_errors=True)
        home.mkdir(parents=True)
        with tempfile.TemporaryDirectory(prefix="bellwether-apt-") as state:
            for package in download(pathlib.Path(state)):
                run("dpkg-deb", "--extract", package, home)
        loader = next(home.glob("usr/lib/*/ld-linux*.so.*"))
        patchelf = (loader, "--library-path", loader.parent, home / "usr/bin/patchelf")
        run(*patchelf, "--set-interpreter", loader, "--output", binary, home / "usr/sbin/haproxy")
        run(*patchelf, "--force-rpath", "--set-rpath", loader.parent, binary)
        run(binary, "-v")
    except (OSError, subprocess.SubprocessError, StopIteration, tools.Missing) as problem:
        tools.note(f"no current HAProxy; name one with --haproxy PATH: {getattr(problem, 'stderr', None) or problem}")
        return None
    return binary


def download(state: pathlib.Path) -> list[pathlib.Path]:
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
    run(*apt, "install", "--download-only", "--yes", "--no-install-recommends", "haproxy", "patchelf")
    return sorted(state.glob("archives/*.deb"))


def run(*command: pathlib.Path | str) -> str:
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=True, timeout=600).stdout
