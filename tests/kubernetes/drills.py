#!/usr/bin/env python3
"""The mesh with a controller, on a real node: `node.py --feature-gates off --controller FILE drills.py [PART...]`. See README.md."""

import argparse
import sys
from pathlib import Path

from drills_check import deleted_secret, failed_calls, rolling_update
from drills_egress import canary_recipe, egress, resolved_names, three_incidents
from drills_lab import CHART_FOLDER, MeshLab
from drills_leaders import postgres_leader, redis_leader
from drills_manifests import manifests
from drills_nodes import cni, node_restart, own_dns, probe_source, spread
from drills_operations import api_requests, api_server_away, chart_values, controllers_away, issuer, new_root, upgrade
from drills_pods import admission, goal, identity, lifecycle, unprotected
from drills_procedures import leaving, server_limit
from drills_routes import bad_file, bad_policy, canary, file_routes, gateway, peers, refused_routes, service_policy
from drills_stores import nats, redis_cluster, sentinel
from drills_switchover import shared_epoch, switchover
from drills_traffic import addresses, unmeshed
from drills_view import likely_cause, view_figures, view_rights
from drills_zones import zones
from shop import Workloads

QUICK = [admission, identity, bad_file, bad_policy, canary, peers, gateway]
LONG = [
    lifecycle,
    unprotected,
    addresses,
    unmeshed,
    file_routes,
    service_policy,
    refused_routes,
    server_limit,
    leaving,
    rolling_update,
    view_figures,
    likely_cause,
    view_rights,
    failed_calls,
    three_incidents,
    egress,
    resolved_names,
    canary_recipe,
    deleted_secret,
    api_requests,
    manifests,
    nats,
    sentinel,
    redis_cluster,
    redis_leader,
    postgres_leader,
    shared_epoch,
    switchover,
    own_dns,
    probe_source,
    cni,
    node_restart,
    spread,
    zones,
    controllers_away,
    upgrade,
    chart_values,
    api_server_away,
    new_root,
    issuer,
]


def main() -> int:
    every = {part.__name__: part for part in [goal, *QUICK, *LONG]}
    summary = "\n".join(f"  {name:18}{part.__doc__}" for name, part in every.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"parts:\n{summary}", formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--away", type=float, default=300, metavar="SECONDS", help="how long all controllers are away (300)")
    parser.add_argument("--patience", type=float, default=180, metavar="SECONDS", help="how long a claim may take to come true (180)")
    parser.add_argument("--old", type=Path, nargs=2, metavar=("EXECUTABLES", "SOURCE"), help="folders of a release to install, and to upgrade from")
    parser.add_argument(
        "parts",
        nargs="*",
        metavar="PART",
        choices=[*every, "all"],
        help=f"goal always runs, and by default {', '.join(part.__name__ for part in QUICK)}",
    )
    options = parser.parse_args()
    named = [part for part in QUICK + LONG if {"all", part.__name__} & set(options.parts)]
    parts = named if options.parts else QUICK
    if options.old:
        options.old = executables, source = [folder.resolve() for folder in options.old]
        for needed in [executables / "bellwether", executables / "bellwether-gateway", source / CHART_FOLDER]:
            if not needed.exists():
                parser.error(f"--old: {needed} does not exist")
        parts = [upgrade, *(part for part in parts if part is not upgrade)]
    return MeshLab(options, Workloads()).run(goal, *parts)


if __name__ == "__main__":
    sys.exit(main())
