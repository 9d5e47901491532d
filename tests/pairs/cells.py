"""A cell is up to two features under one fault. Its name is, for example, `cache+zones/frozen` or `plain/none`."""

import fnmatch
import itertools
import random
from typing import NamedTuple

from faults import FAULTS
from features import FEATURES

SAMPLED_FEATURES = 4


class Cell(NamedTuple):
    #: In the order of `FEATURES`, in which their pieces are applied.
    feature_names: tuple[str, ...]
    fault_name: str

    def __str__(self):
        return f"{'+'.join(self.feature_names) or 'plain'}/{self.fault_name}"

    @property
    def features(self):
        return [FEATURES[name] for name in self.feature_names]

    @property
    def fault(self):
        return FAULTS[self.fault_name]

    def toggle(self, name):
        names = set(self.feature_names) ^ {name}
        return Cell(tuple(each for each in FEATURES if each in names), self.fault_name)

    def baselines(self):
        """The cells that have one feature less, by the name of that feature. This cell must do no worse than they do."""
        found = {}
        for name, feature in FEATURES.items():
            if feature.turns_off:
                if len(self.feature_names) < 2 and not self.fault.is_harmless and not any(own.turns_off for own in self.features):
                    found[feature.turns_off] = self.toggle(name)
            elif name in self.feature_names and not feature.is_another_service and not (feature.pins and self.fault.is_partial):
                found[name] = self.toggle(name)
        return found

    def matches(self, pattern):
        """Features may be in either order. `cache+*` includes the cache alone, and `down,hanging` means either fault."""
        features, _, faults = pattern.partition("/")
        if not any(fnmatch.fnmatchcase(self.fault_name, fault) for fault in faults.split(",")):
            return False
        wanted = set(features.split("+")) - {"plain"}
        return wanted - {"*"} <= set(self.feature_names) if "*" in wanted else wanted == set(self.feature_names)


def cells_of(names, fault):
    """No feature, each one alone, and every two. A default is turned off only as a comparison, which needs something to fail."""
    names = [name for name in FEATURES if name in names]
    found = itertools.chain.from_iterable(itertools.combinations(names, count) for count in range(3))
    most_turned_off = 0 if FAULTS[fault].is_harmless else 1
    return [Cell(each, fault) for each in found if sum(bool(FEATURES[name].turns_off) for name in each) <= most_turned_off]


def every_cell():
    return [cell for fault in FAULTS for cell in cells_of(FEATURES, fault)]


def sample(seed):
    """Each fault with all pairs of a few features, so that the pairs share their baselines. Every feature gets its turn."""
    chance = random.Random(seed)
    deck = []
    cells = []
    for fault in FAULTS:
        if len(deck) < SAMPLED_FEATURES:
            deck += chance.sample([name for name in FEATURES if name not in deck], len(FEATURES) - len(deck))
        cells += cells_of(deck[:SAMPLED_FEATURES], fault)
        del deck[:SAMPLED_FEATURES]
    return cells
