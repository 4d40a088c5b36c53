"""Turns seeds and fixed scenes into scripts."""

from random import Random

from features import FEATURES
from moves import Moves
from scenes import SCENES
from script import Script
from themes import THEMES

ALL_THEMES = THEMES + FEATURES


def generated(seeds: range, themes: list[str] | None) -> list[Script]:
    """Generates a script for each seed, cycling through the themes. If `themes` is given, returns only the scripts
    with those themes.
    """
    scripts = []
    for seed in seeds:
        theme = ALL_THEMES[seed % len(ALL_THEMES)]
        if not themes or theme.__name__ in themes:
            scripts.append(Script(f"seed {seed} ({theme.__name__})"))
            theme(Moves(scripts[-1], Random(seed)))
    return scripts


def fixed() -> list[Script]:
    scripts = []
    for scene in SCENES:
        scripts.append(Script(f"scene {scene.__name__}", stream="S"))
        scene(scripts[-1])
    return scripts
