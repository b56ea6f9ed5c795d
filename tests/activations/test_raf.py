"""RAF computes its formula in every version, stays finite, and starts where RAFT does, from a file or from a fit."""

import json
from xml.etree import ElementTree

import numpy as np
import pytest
import torch
from torch.nn import functional as F

from actbench.activations import create, expand
from actbench.activations.functions.fitting import fit, function_of
from actbench.config import load_recipe
from support.activation_values import rational, tensor, with_coefficients
from support.commands import command
from support.faults import refusal

VERSIONS = ("A", "B", "C", "D", "N")
A, B = [0.1, 0.8, -0.3, 0.2], [0.7, -0.4, 0.3]


def raf(a, b, version="A", **options):
    """In fp64 and evaluation mode, with coefficients that are not rounded to fp32."""
    coefficients, degrees = {"numerator": a, "denominator": b}, (len(a) - 1, len(b) - (version == "C"))
    return with_coefficients("raf", coefficients, degrees=degrees, version=version, **coefficients, **options).eval()


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize(("m", "n"), [(1, 2), (6, 4), (3, 9)])
def test_every_version_matches_its_definition(version, m, n):
    a, b, x = (np.random.default_rng(size).uniform(-2, 2, size) for size in (m, n, 50))
    y = raf(a.tolist(), b.tolist(), version)(tensor(x))
    np.testing.assert_allclose(y.detach(), rational(version, a, b, x), rtol=1e-9, atol=1e-9)


def test_formula_and_symbols_follow_the_version():
    module = raf(A, B, "C")
    assert r"{0.1 + \left|\sum_{j=0}" in module.formula and module.symbols["denominator"].startswith("b_0")


@pytest.mark.parametrize("version", "ABN")
def test_a_denominator_coefficient_of_zero_has_a_gradient(version):
    identity = raf([0.0, 1.0, 0.0], [0.0, 0.0], version)
    identity(tensor([0.5, 2.0])).sum().backward()
    assert identity.denominator.grad.tolist() == [-(0.5**2 + 2**2), -(0.5**3 + 2**3)]


@pytest.mark.parametrize("version", VERSIONS)
def test_outside_linear_follows_the_tangents(version):
    free, bounded = raf(A, B, version), raf(A, B, version, outside="linear", range=(-2.0, 1.0))
    ends, steps = tensor([-2.0, 1.0]).requires_grad_(), tensor([[-1e-9, 1e-9], [-100.0, 100.0]])
    (slopes,) = torch.autograd.grad(free(ends).sum(), ends)
    torch.testing.assert_close(bounded(ends + steps), free(ends) + slopes * steps, rtol=1e-12, atol=1e-12)
    assert torch.equal(bounded(ends / 2), free(ends / 2))


@pytest.mark.parametrize("init", ["gelu", "relu", "tanh"])
@pytest.mark.parametrize("outside", ["extrapolate", "linear"])
@pytest.mark.parametrize("side", [1, -1])
def test_fp32_outputs_and_gradients_are_accurate_for_large_inputs(init, outside, side):
    def results(dtype):
        module = create("raf", init=init, outside=outside).to(dtype)
        y = module(x := (side * tensor([50.0, 1234.5, 1e4])).to(dtype).requires_grad_())
        return [values.double() for values in (y, *torch.autograd.grad(y.sum(), [x, *module.parameters()]))]

    (y, *gradients), (exact_y, *exact_gradients) = results(torch.float32), results(torch.float64)
    torch.testing.assert_close(y, exact_y, rtol=1e-5, atol=0)
    for gradient, exact in zip(gradients, exact_gradients, strict=True):
        torch.testing.assert_close(gradient, exact, rtol=0, atol=2e-5 * exact.abs().max().item())


@pytest.mark.parametrize("version", VERSIONS)
def test_any_fp16_input_gives_finite_outputs_and_gradients(version):
    for m, n in ((5, 4), (7, 6), (9, 8), (0, 12), (16, 1)):
        module = raf([0.5] * (m + 1), [0.5] * (n + (version == "C")), version).float()
        x = torch.tensor([-65504.0, -6e3, 0.0, 6e3, 65504.0])
        x = (x.abs() if version == "N" else x).requires_grad_()  # N has a pole below zero
        y = module(x)
        assert all(values.isfinite().all() for values in (y, *torch.autograd.grad(y.sum(), [x, *module.parameters()])))


def test_version_d_draws_noise_once_per_pass_from_torchs_generator():
    module, zeros = raf(A, B, "D").train(), tensor([0.0, 0.0])
    torch.manual_seed(5)
    outputs = torch.stack([module(zeros) for _ in range(200)])
    assert 0.9 <= outputs.min() / A[0] < 0.92 and 1.08 < outputs.max() / A[0] <= 1.1
    assert torch.equal(outputs[:, 0], outputs[:, 1])
    torch.manual_seed(5)
    assert torch.equal(module(zeros), outputs[0])


def test_the_default_initialisation_has_the_values_of_rafts_released_code():
    """As in the rational-activations package and UKPLab/2022-RAFT."""
    values = {-6: -0.452412685928, -1: -0.157540781326, 0: -0.001242359450, 0.5: 0.345966871745, 6: 6.288526546249}
    y = create("raf").double()(tensor(list(values)))
    torch.testing.assert_close(y, tensor(list(values.values())), rtol=1e-6, atol=0)


def test_published_initialisations_resemble_their_functions_and_need_no_fit(monkeypatch):
    monkeypatch.setattr("actbench.activations.functions.rational.fit", None)
    x = torch.linspace(-3, 3, 6001)
    for init, error in {"gelu": 0.004, "relu": 0.03, "leaky_relu": 0.03, "swish": 0, "tanh": 0, "sigmoid": 0}.items():
        difference = create("raf", init=init)(x) - getattr(F, init.replace("swish", "silu"))(x)
        assert difference.abs().max().item() == pytest.approx(error, abs=1e-3)


def coefficient_file(write, version="A", **models):
    return write(json.dumps({"version": version, "models": models}), "c.json")


def entries(count):
    return [{"num": [k, 1, -0.05], "den": [-0.5, 0.02]} for k in range(count)]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_coefficient_file_sets_version_degrees_and_coefficients(write, encoding):
    file = coefficient_file(write, "C", mine=[{"num": [1, 2], "den": [0.5, 1, 2]}])
    file.write_text(file.read_text(), encoding=encoding)
    expected = {"sharing": 2, "version": "C", "degrees": [1, 2], "numerator": [1, 2], "denominator": [0.5, 1, 2]}
    assert expand("raf", {"init": "c.json", "sharing": 2}) == [expected]


def test_a_coefficient_file_that_does_not_fit_is_refused(write):
    coefficient_file(write, cola=entries(3), squad=entries(1))
    for options, message in (
        ({"init": "c.json"}, "name one as c.json:MODEL (known: cola, squad)"),
        ({"init": "c.json:cala"}, "c.json has no model 'cala' (did you mean 'cola'?)"),
        ({"init": "c.json:cola"}, "these options are for 3 layers"),
        ({"init": "c.json:squad", "version": "B"}, "version: B contradicts the coefficient file, which has A"),
    ):
        assert message in refusal(create, "raf", **options)


def test_a_damaged_coefficient_file_is_refused(write):
    for text, message in (
        ("{", "c.json:1: not JSON"),
        ("[1]", 'it has no "models"'),
        ('{"version": "Z"}', "version: Input should be 'A'"),
        ('{"models": {"m": []}}', "models.m: List should have at least 1 item"),
        ('{"models": {"m": [{"num": [NaN], "den": [1]}]}}', "models.m.0.num.0: Input should be a finite number"),
        ('{"version": "C", "models": {"m": [{"num": [1], "den": [1]}]}}', "degrees"),
    ):
        assert message in refusal(create, "raf", init=str(write(text, "c.json")))


def test_coefficient_files_are_plotted_with_a_panel_per_layer_and_a_line_per_model(write):
    steep_pooler = {"num": [0, 500, 0], "den": [0, 0]}
    file = coefficient_file(write, cola=[*entries(2), steep_pooler], squad=entries(2))
    write(file.read_text(), "copy.json")
    command("plot", "activations", "--coefficients", "c.json:*", "--coefficients", "copy.json:squad", "-o", "f.svg")
    texts = [text.text for text in ElementTree.parse("f.svg").iter("{http://www.w3.org/2000/svg}text")]
    assert {"Layer 1", "Layer 2", "Pooler", "cola", "c.json:squad", "copy.json:squad"} <= set(texts)
    assert {"1", "2000"} <= set(texts), "the layers do not share the pooler's scale"
    assert "is not a coefficient file" in command("plot", "activations", "--coefficients", "c.txt", check=2).stderr


@pytest.mark.parametrize("version", "ABCN")
def test_gelu_is_fitted_closely_and_without_a_bump_outside(version):
    """The unconstrained optimum has a slope of -11 beyond the range in version B, and of -680 in version C."""
    gelu, x = function_of("gelu"), np.linspace(-12, 12, 24001)
    fitted = fit(gelu, version, (5, 4))
    y = rational(version, fitted.numerator, fitted.denominator, x)
    error = np.abs(y - gelu(x))
    inside = error[np.abs(x) <= 3]
    assert inside.max() < 1.3e-3, "less than a third of the published coefficients' 4.136e-3"
    measured = inside.max(), np.interp(fitted.at, x, error), np.sqrt(np.mean(inside**2))
    assert measured == pytest.approx((fitted.max_error, fitted.max_error, fitted.rms_error), rel=1e-3)
    assert np.abs(np.diff(y) / np.diff(x)).max() < 2.1


@pytest.mark.slow
def test_known_best_approximations_are_reached():
    assert fit(lambda x: x**3, "N", (2, 1), (-1, 1)).max_error == pytest.approx(0.25, rel=1e-4)  # x^3 - T_3 / 4
    modulus = 0.0085014847  # Varga, Ruttan & Carpenter 1993, Math. USSR Sbornik 74
    assert fit(np.abs, "N", (4, 4), (-1, 1)).max_error == pytest.approx(modulus, rel=1e-4)


def test_the_requested_error_is_minimised_at_any_scale():
    by_max = fit(np.tanh, "A", (3, 2), (-1.0, 3.0), "max")
    by_rms = fit(lambda x: 1e6 * np.tanh(1e3 * x), "A", (3, 2), (-1e-3, 3e-3), "rms")
    assert by_max.max_error < 0.99e-6 * by_rms.max_error and 1e-6 * by_rms.rms_error < 0.99 * by_max.rms_error


def test_the_fit_has_no_pole_even_if_the_target_has_one():
    b, x = fit(lambda x: 1 / (x - 3.5), "N", (1, 2)).denominator, np.sinh(np.linspace(-20, 20, 100_001))
    assert (rational("N", [1.0], b, x) > 0).all()


def test_the_fit_that_stored_recipes_start_from_is_unchanged():
    numerator = create("raf", version="B", degrees=(3, 2)).numerator.tolist()
    assert numerator == pytest.approx([0.0099489226, 0.5, 0.369554887, 0.0691617989], rel=1e-6)


def test_raf_is_fitted_to_the_current_version_of_a_users_function(write):
    for slope in (1, 2):
        write(f"def ratio(x): return (1 + {slope} * x) / (1 + 0.5 * x.abs())", "mine.py")
        with torch.device("meta"):  # where models are built to count their parameters
            [options] = expand("raf", {"degrees": [1, 1], "init": "mine.py:ratio", "range": [-2, 5]})
        assert "init" not in options
        assert options["numerator"] + options["denominator"] == pytest.approx([1, slope, 0.5], abs=1e-5)


def test_a_recipe_takes_the_printed_fit_or_the_written_file(write):
    arguments = ("activations", "fit", "--target", "gelu", "--degrees", "3,2", "--range")
    result = json.loads(command(*arguments, "-2,5", "-o", "fits/gelu.json", "--json").stdout)
    title, _, snippet = command(*arguments, "-2,5").stdout.partition("in a recipe:")
    assert f"largest error {result['max_error']:.3e}" in title and "range: [-2.0, 5.0]" in snippet
    assert create("raf", degrees=(3, 2), range=(-2, 5)).numerator.tolist() == pytest.approx(result["numerator"])
    for text in (snippet, "model: {activation: {name: raf, init: fits/gelu.json}}"):
        options = load_recipe(write(f"extends: nano/bert\n{text}")).model.activation.options
        assert options["numerator"] == pytest.approx(result["numerator"], rel=1e-8)


def test_an_impossible_fit_is_refused(write):
    write("def log(x): return x.log()", "mine.py")
    for arguments, message in (
        (("gelu", "--degrees", "5"), "--degrees: '5' is not two numbers"),
        (("gelu", "--degrees", "3,0"), "must be from (0, 1) to (16, 16)"),
        (("gelu", "--range", "3,-3"), "not from 3 to -3"),
        (("gelu", "-o", "fit.txt"), "must end in .json"),
        (("swiglu",), "'swiglu' is gated"),
        (("poly_norm",), "'poly_norm' is a function of whole rows"),
        (("mine.py:log",), "not finite at x = -3"),
    ):
        assert message in command("activations", "fit", "--target", *arguments, check=2).stderr
