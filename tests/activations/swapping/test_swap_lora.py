"""With peft, in either order, the coefficients learn and come back, or a warning says what to write."""

import pytest
import torch
from peft import LoraConfig, PeftModel, get_peft_model

import actbench
from support.foreign_models import build, logits, train

pytestmark = pytest.mark.filterwarnings("error:.*swapped activations")
ADVICE = r'modules_to_save=\["act_fn"\]'


def with_lora(model, target="up_proj", **settings):
    return get_peft_model(model, LoraConfig(r=2, target_modules=[target], **settings))


@pytest.mark.filterwarnings("ignore:.*unexpected adapter keys")  # where `restore` comes last
@pytest.mark.parametrize("swap_first", [True, False])
@pytest.mark.parametrize(("kind", "target", "saved"), [("llama", "up_proj", "act_fn"), ("by_hand", "qkv", "mlp.1")])
def test_coefficients_in_modules_to_save_learn_and_come_back(kind, target, saved, swap_first, tmp_path):
    model, batch = build(kind)
    if swap_first:
        actbench.swap(model, "raf", sample=batch)
    model = with_lora(model, target, modules_to_save=[saved]).eval()
    if not swap_first:
        assert len(actbench.swap(model, "raf", sample=batch).replaced) == 2
    before = logits(model, batch)
    train(model, batch, torch.optim.AdamW(actbench.parameter_groups(model, lr=0, activation_lr=0.02)))
    after = logits(model, batch)
    assert not torch.allclose(after, before, atol=1e-3)

    model.save_pretrained(tmp_path)
    loaded = PeftModel.from_pretrained(actbench.restore(build(kind)[0], tmp_path), tmp_path)
    restored_last = actbench.restore(PeftModel.from_pretrained(build(kind)[0], tmp_path), tmp_path)
    for each in (loaded, restored_last, model.merge_and_unload()):
        torch.testing.assert_close(logits(each, batch), after)


def test_a_figure_shows_only_the_adapters_functions(tmp_path):
    model, batch = build("llama")
    actbench.swap(model, "prelu")
    actbench.plot_activations(with_lora(model, modules_to_save=["act_fn"]), tmp_path / "figure.svg", sample=batch)
    text = (tmp_path / "figure.svg").read_text()
    assert "Layer 2" in text and "original" not in text


@pytest.mark.parametrize("activation", ["prelu", "relu2"])
def test_a_swap_after_lora_says_what_to_write(activation):
    with pytest.warns(UserWarning, match=ADVICE):
        actbench.swap(with_lora(build("llama")[0]), activation)


def test_the_advice_names_no_other_module():
    with pytest.warns(UserWarning, match=r'modules_to_save=\["mlp.1"\]'):
        actbench.swap(with_lora(build("by_hand")[0], "qkv"), "relu")


@pytest.mark.parametrize("thawed", [False, True])
def test_lora_after_a_swap_says_what_to_write_whoever_makes_the_optimiser(thawed):
    base, batch = build("llama")
    actbench.swap(base, "prelu")
    base(**batch)
    model = with_lora(base, task_type="CAUSAL_LM")
    for layer in base.model.layers:
        layer.mlp.act_fn.requires_grad_(thawed)
    with pytest.warns(UserWarning, match=ADVICE):
        actbench.parameter_groups(model, lr=1e-3)
    with pytest.warns(UserWarning, match=ADVICE):
        model(**batch)


def test_frozen_coefficients_are_reported_only_where_something_else_learns():
    model, batch = build("by_hand")
    actbench.swap(model, "prelu")
    model.requires_grad_(False)(**batch)
    model.head.requires_grad_()
    with pytest.warns(UserWarning, match="are frozen"):
        actbench.parameter_groups(model, lr=1e-3)
