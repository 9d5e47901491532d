#!/usr/bin/env bash
# Runs the maintenance day with the same arguments, and with the packages that it needs.
day=$(cd "$(dirname "$0")/.." && pwd)
export PYTHONPATH=$day:$day/../systems
exec "$day/../systems/python.sh" -P -m maintenance "$@"
