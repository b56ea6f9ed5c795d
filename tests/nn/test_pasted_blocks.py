"""A block as people write it differs from the built-in one only in what it computes, or a message says in what else."""

import json

import pytest
import torch

from actbench.activations import option_problems
from actbench.activations.custom.check import check
from actbench.config import load_recipe
from actbench.config.placement import as_recorded
from actbench.config.schema import OptimizerSection
from actbench.errors import BadInput
from actbench.legacy.corrected import as_trained
from actbench.messages import sent_to
from actbench.nn.build import build
from actbench.training.activation_checks import check_activations
from actbench.training.block_notes import describe_blocks
from actbench.training.identity import code_hashes
from actbench.training.optimization.optimizer import make_optimizer
from actbench.trial.request import activation_spec
from support.faults import refusal
from support.model_sections import LENGTH, VOCABULARY, act, gpt_section, ids
from support.paths import ROOT

FILE = ROOT / "tests/support/pasted_blocks.py"
LLAMA = "transformers.models.llama.modeling_llama:LlamaMLP"
GPT2 = "transformers.models.gpt2.modeling_gpt2:GPT2MLP"


def block(name, **options):
    return act(name if ":" in name else f"{FILE}:{name}", replaces_block=True, **options)


def model_with(spec, **changes):
    return build(gpt_section(activation=spec, **changes), VOCABULARY, LENGTH, 3)


def logits_after_training(spec, optimizer_kind, **changes):
    model = model_with(spec, **changes)
    optimizer = make_optimizer(model, OptimizerSection(kind=optimizer_kind, lr=0.01, eps=1e-5))
    for seed in range(2):
        model(ids(seed=seed), ids(seed=9)).backward()
        optimizer.step()
        optimizer.zero_grad()
    return model(ids())


@pytest.fixture
def recipe_with(tiny_recipe):
    file = tiny_recipe("gpt")
    return lambda spec: load_recipe(file, [f"model.activation={json.dumps(spec.model_dump())}"])


@pytest.fixture
def complaints(recipe_with):
    """Returns the errors about a block or, if there are none, the warnings."""

    def complaints(spec):
        messages = [f"{message} ({hint})" for _, message, hint in option_problems(spec.name, spec.options, 32)]
        if not messages:
            try:
                with sent_to(messages.append):
                    check_activations(recipe_with(spec))
            except BadInput as error:
                return [str(problem) for problem in error.problems]
        return messages

    return complaints


@pytest.mark.slow
@pytest.mark.parametrize("optimizer", ["adamw", "muon"])
@pytest.mark.parametrize(
    ("name", "built_in"),
    [
        *((name, "gelu") for name in ("Textbook", "CallsDropout", "OpenWidth", "ByKey")),
        *((name, "gelu") for name in ("OnlyRows", "Transposed", "Convolutions")),
        *((name, "swiglu") for name in ("ValueFirst", "Fused")),
    ],
)
def test_a_built_in_block_in_disguise_trains_as_that_does(name, built_in, optimizer):
    pasted, original = (logits_after_training(spec, optimizer, dropout=0.1) for spec in (block(name), act(built_in)))
    torch.testing.assert_close(pasted, original)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "options", "is_random"),
    [
        ("Textbook", {"dropout": 0.1}, True),
        ("CallsDropout", {"rate": 0.2}, True),
        ("CallsDropout", {"unrelated": 0.2}, False),
    ],
)
def test_dropout_stays_if_an_option_asks_for_it_even_at_its_default(recipe_with, name, options, is_random):
    model = model_with(block(name, **options))
    assert torch.equal(model(ids()), model(ids())) != is_random
    assert options.items() <= as_recorded(recipe_with(block(name, **options))).model.activation.options.items()


def test_a_call_of_dropout_is_skipped_when_compiled_too():
    custom = model_with(block("CallsDropout")).layers[0].feed_forward
    x = torch.randn(5, 32)
    torch.testing.assert_close(torch.compile(custom, backend="eager", fullgraph=True)(x), custom.eval()(x))


def test_tables_of_coefficients_keep_their_start_and_get_neither_muon_nor_decay():
    model = model_with(block("Polynomial"))
    module = model.layers[0].feed_forward.block.module
    assert module.listed[3].tolist() == pytest.approx([0.6, 0.3, 0.1])
    assert module.drawn.std() > 0.5 and module.near_identity.diag().min() > 0.9
    groups = {
        each["name"]: set(each["params"]) for each in make_optimizer(model, OptimizerSection(kind="muon")).param_groups
    }
    assert {module.listed, module.drawn} <= groups["vectors"]
    assert {module.wi.weight, module.wo.weight, module.near_identity} <= groups["muon"]


def test_every_expert_starts_as_a_block_does_even_if_its_matrices_are_square():
    model = model_with(block("Experts"), d_ff=32, ffn_width="fixed", init_outputs="zero")
    module = model.layers[0].feed_forward.block.module
    assert all(expert.wi.weight.any() and not expert.wo.weight.any() for expert in module.experts)
    assert module.router.weight not in set(model.layers[0].feed_forward.matrices().values())


def test_a_long_table_of_coefficients_is_no_matrix():
    roles = model_with(block("Spline")).layers[0].feed_forward.projections
    assert [matrix.parameter for matrix in roles.values()] == ["module.wi.weight", "module.wo.weight"]


def test_a_last_matrix_starts_at_zero_if_it_only_has_to_wait_for_another():
    module = model_with(block("GatedOutput"), init_outputs="zero").layers[0].feed_forward.block.module
    assert not module.wo.weight.any()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["ReZero", "SidePath"])
def test_a_last_matrix_that_could_not_learn_from_zero_does_not_start_there(tiny_recipe, name):
    changes = {"activation": block(name).model_dump(), "init_outputs": "zero"}
    recipe = load_recipe(tiny_recipe("gpt", model=changes))
    assert build(recipe.model, 9, 9, 0).layers[0].feed_forward.block.module.wo.weight.any()
    assert refusal(check_activations, recipe).endswith("--set model.init_outputs=scaled)")


@pytest.mark.slow
@pytest.mark.parametrize("name", ["Experts", "Rounds", "Textbook", "OtherNames", "Ratio"])
def test_a_sound_block_gets_no_complaint(complaints, name):
    spec = block(name)
    assert complaints(spec) == []
    assert "fail" not in [verdict.status for verdict in check(spec.name, spec.options, ["shape", "rows", "state"])]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "cause", "option"),
    [
        ("Unused", "missing", "shards=2"),
        ("OtherDefaults", "does not work", 'n_in="d_model"'),
        ("OtherKeys", "reads cfg.stream", 'cfg={"stream": "d_model", "function": "gelu"}'),
        ("Kan", "does not work", 'sizes=["d_model", "d_ff", "d_model"]'),
        ("Skip", "residual path", "shortcut=False"),
        ("Masks", "random in training", "rate=0.0"),
        ("LayerDrop", "random in training", "rate=0.0"),
        (LLAMA, "reads config.hidden_act", 'config={"hidden_act": "silu"}'),
        (GPT2, "reads config.activation_function", 'config={"activation_function": "gelu_new", "resid_pdrop": 0.0}'),
    ],
)
def test_a_complaint_ends_with_the_option_that_mends_it(complaints, name, cause, option):
    (message,) = complaints(block(name))
    assert cause in message and message.endswith(f"give {option})")
    assert complaints(block(name, **activation_spec(f"name({option})").options)) == []


@pytest.mark.slow
def test_a_block_with_noise_of_its_own_trains_only_if_it_says_so(recipe_with):
    assert "set `draws = True`" in refusal(check_activations, recipe_with(block("Masks")))
    check_activations(recipe_with(block("MasksOnPurpose")))


@pytest.mark.slow
def test_what_no_option_mends_is_named(complaints, recipe_with):
    assert "returns a tuple" in complaints(block("WithLoss"))[0]
    assert "self.wi.offsets is a tensor" in complaints(block("LooseTensor"))[0]
    assert complaints(block("StartsAtZero"))[0].endswith("--set model.d_ff=128)")
    assert "mixes tokens" in refusal(check_activations, recipe_with(block("LooksAhead")))
    assert "residual path" in refusal(check_activations, recipe_with(block("Skip")))


@pytest.mark.parametrize(
    ("spec", "cause"),
    [(block("Skip"), "residual path"), (block("LooksAhead"), "mixes tokens"), (act(f"{FILE}:StartsAtZero"), "--block")],
)
def test_the_first_failed_check_names_the_cause(spec, cause):
    failed = [verdict for verdict in check(spec.name, spec.options, ["rows", "nan"]) if verdict.status == "fail"]
    assert cause in failed[0].words


def test_biases_are_pointed_out_in_a_layer_of_any_class():
    spec = block(GPT2, config={"activation_function": "gelu", "resid_pdrop": 0.0})
    assert "  it has biases, which the built-in block lacks" in describe_blocks(gpt_section(activation=spec))


def test_what_was_understood_is_shown():
    assert describe_blocks(gpt_section(activation=block("Textbook"))) == [
        "Textbook is built as Textbook(d_model=32, d_ff=64, dropout=0.0)",
        "  re-initialised as in the built-in block: wi.weight (up), wo.weight (down)",
        "  its dropout of 0.3 is switched off: all blocks use the recipe's model.dropout=0",
        "  size: 4,096 parameters, +0.0% against the 4,096 of GELU's block",
    ]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["Plain", "Ratio", "Textbook", "CallsDropout", "OpenWidth", "Polynomial", "Fused"])
def test_a_run_gets_a_new_name_only_if_its_result_was_corrected(recipe_with, name):
    assert code_hashes(recipe_with(block(name)))["layers.0"].endswith("+corrected") == (name not in ("Plain", "Ratio"))


def test_a_stored_block_is_built_as_it_was_trained():
    def inner_width(code_hash):
        section = as_trained(gpt_section(activation=block("OpenWidth")), {"layers.0": code_hash, "layers.1": code_hash})
        return build(section, 9, 9, 0).layers[0].feed_forward.block.module.wi.out_features

    assert (inner_width("1f2e"), inner_width("1f2e+corrected")) == (32, 64)
