"""Messages go through `logging`, and their level alone decides who sees them."""

import logging

from actbench.messages import NOTICE, Once, filtered, log, only_from, sent_to
from support.studies import experiment, planned


def test_a_released_say_gets_the_lines_and_stderr_gets_them_again_afterwards(capsys):
    with sent_to((lines := []).append):
        log.warning("100% of it")
    log.info("later")
    assert lines == ["warning: 100% of it"] and capsys.readouterr().err == "later\n"


def test_levels_decide_and_words_do_not():
    with sent_to((lines := []).append), only_from(NOTICE), filtered(Once()):
        log.info("warning: packing, held out")
        for level in (NOTICE, NOTICE, logging.WARNING):
            log.log(level, f"level {level}")
    assert lines == ["level 25", "warning: level 30"]


def test_a_user_can_turn_the_messages_down(capsys, caplog):
    with caplog.at_level(logging.WARNING, logger="actbench"):
        log.info("progress")
        log.warning("careful")
    assert capsys.readouterr().err == "warning: careful\n"


def test_a_study_reports_slow_steps_of_planning_and_no_details(tiny_recipe, study_file, tmp_path, monkeypatch):
    monkeypatch.setenv("ACTBENCH_CACHE", str(tmp_path / "cache"))
    tiny_recipe("gpt")
    with sent_to((lines := []).append):
        planned(study_file(experiments=[experiment("gpt.yaml")]))
    assert len(lines) == 1 and "preparing" in lines[0]
