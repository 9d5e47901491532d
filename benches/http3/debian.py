"""HAProxy and nginx of Debian testing, because those of Debian 12 have no QUIC. The system does not change."""

import pathlib
import shutil
import subprocess
import tempfile

import haproxies
import tools

PROGRAMS = ("haproxy", "nginx")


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
            # This sets apt up in `state`, and brings HAProxy and patchelf.
            haproxies.download(pathlib.Path(state))
            haproxies.run("apt-get", "-c", f"{state}/apt.conf", "install", "--download-only", "--yes", "--no-install-recommends", "nginx")
            for package in pathlib.Path(state).glob("archives/*.deb"):
                haproxies.run("dpkg-deb", "--extract", package, home)
        loader = next(home.glob("usr/lib/*/ld-linux*.so.*"))
        patchelf = (loader, "--library-path", loader.parent, home / "usr/bin/patchelf")
        for name, binary in found.items():
            original = home / "usr/sbin" / name
            haproxies.run(*patchelf, "--set-interpreter", loader, original)
            haproxies.run(*patchelf, "--force-rpath", "--set-rpath", loader.parent, original)
            haproxies.run(original, "-v")
            original.rename(binary)
    except (OSError, subprocess.SubprocessError, StopIteration) as problem:
        raise tools.Missing(f"no peers with QUIC; --alone needs none: {getattr(problem, 'stderr', None) or problem}") from problem
    return found
