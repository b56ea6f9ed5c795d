"""Settings of the approximation experiment, in which small networks are trained to approximate smooth functions."""

from itertools import product
from typing import Annotated

from pydantic import Field, field_validator

from actbench.activations.notation import with_registered_name
from actbench.config.section import Positive, Section, Seed, Several

MAX_PARAMETERS = 2000  # per network, since the fitting time is cubic in the parameter count


class ApproximationSection(Section):
    """Fits every target with every activation, size and seed. See docs/runs.md."""

    targets: Annotated[Several[str], Field(min_length=1)] = ("square", "sine", "ripple")
    """the target functions to fit; `runge` and `product` are available too"""
    activations: Annotated[Several[str], Field(min_length=1)] = ("relu", "gelu", "poly_relu", "poly_norm", "raf")
    """the activations of the one-hidden-layer networks"""
    sizes: Annotated[Several[Annotated[Positive, Field(le=MAX_PARAMETERS)]], Field(min_length=1)] = (16, 32, 64, 128)
    """the networks' parameter counts"""
    seeds: Annotated[Several[Seed], Field(min_length=1)] = (0, 1, 2, 3, 4)
    """the seeds of the networks' initial weights"""

    @field_validator("seeds")
    @classmethod
    def _once(cls, seeds: tuple[int, ...]) -> tuple[int, ...]:
        return tuple(dict.fromkeys(seeds))

    @field_validator("activations")
    @classmethod
    def _with_registered_names(cls, activations: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(map(with_registered_name, activations))

    @property
    def combinations(self) -> list[tuple[str, str, int]]:
        return list(product(dict.fromkeys(self.targets), dict.fromkeys(self.activations), sorted(set(self.sizes))))
