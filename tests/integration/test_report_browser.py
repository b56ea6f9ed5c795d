"""The report in a real browser: no external requests, no errors, and every control works."""

import itertools
import json
import re
import shutil

import pytest

from actbench.analysis.claims import Claim
from actbench.report.page import StudyText, write_report
from support import fake_runs

webdriver = pytest.importorskip("selenium.webdriver", reason="selenium is not installed")
from selenium.webdriver.common.action_chains import ActionChains  # noqa: E402
from selenium.webdriver.common.keys import Keys  # noqa: E402

CHROMIUM, DRIVER = shutil.which("chromium"), shutil.which("chromedriver")
pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not (CHROMIUM and DRIVER), reason="chromium and chromedriver are not installed"),
]
FLAGS = ("--headless", "--no-sandbox", "--disable-gpu", "--no-first-run", "--force-prefers-reduced-motion")
OFFLINE = ("--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync")
HOSTILE = '</script><img src=x onerror="alert(1)"><b>'
DESKTOP, PHONE = (1280, 900), (390, 844)
CANVAS = "return document.querySelector('.losses canvas').toDataURL()"


@pytest.fixture(scope="module")
def browser(tmp_path_factory):
    """One headless Chromium for all tests."""
    options = webdriver.ChromeOptions()
    options.binary_location = CHROMIUM
    for flag in (*FLAGS, *OFFLINE, f"--user-data-dir={tmp_path_factory.mktemp('profile')}"):
        options.add_argument(flag)
    options.set_capability("goog:loggingPrefs", {"browser": "ALL", "performance": "ALL"})
    driver = webdriver.Chrome(options, webdriver.ChromeService(DRIVER))
    yield driver
    driver.quit()


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    """Three activations with seven seeds, a fine-tuning, a model of a hostile name, an analysis, a run cut short."""
    root = tmp_path_factory.mktemp("runs")
    made = [fake_runs.pretrain(root, a, seed) for a in ("gelu", "raf", "relu") for seed in range(7)]
    made += [fake_runs.pretrain(root, a, name="hostile", steps=240) for a in ("gelu", "raf")]
    for run in made[-2:]:
        run.info["recipe"]["name"] = HOSTILE
    made += [fake_runs.finetune(root, made[0]), fake_runs.similarity(root, made[0])]
    return [*made, fake_runs.pretrain(root, "silu", 0, finished=False)]


@pytest.fixture(scope="module")
def report(tmp_path_factory, runs):
    """A report of them, with a claim."""
    folder = tmp_path_factory.mktemp("report")
    claim = Claim(text=f"RAF is better. {HOSTILE}", activation="raf", model="bert-nano")
    write_report(folder, StudyText(f"Activations {HOSTILE}", f"About. {HOSTILE}", (claim,)), runs, "gelu")
    return folder / "report.html"


@pytest.fixture
def page(browser, report):
    """The report as it opens on a desktop, light."""
    return opened(browser, report)


def opened(browser, path, size=DESKTOP, theme="light"):
    """Loads a page with fresh state."""
    screen = {"width": size[0], "height": size[1], "deviceScaleFactor": 1, "mobile": size == PHONE}
    browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", screen)
    feature = {"name": "prefers-color-scheme", "value": theme}
    browser.execute_cdp_cmd("Emulation.setEmulatedMedia", {"media": "", "features": [feature]})
    browser.get(path.as_uri())
    browser.execute_script("localStorage.clear()")
    for kind in ("browser", "performance"):
        browser.get_log(kind)
    browser.get(path.as_uri())
    return browser


def one(page, selector):
    return page.find_element("css selector", selector)


def sorted_by(page, table, title):
    """Clicks a column's heading, and returns its cells."""
    script = """
      const table = document.getElementById(arguments[0]);
      const head = [...table.tHead.querySelectorAll("th")].find((cell) => cell.textContent === arguments[1]);
      head.querySelector("button").click();
      return [...table.tBodies[0].rows].map((row) => row.cells[head.cellIndex].textContent.trim());
    """
    return page.execute_script(script, f"table-{table}", title)


def legend(page):
    """What the first chart's legend reads, by name."""
    rows = "[...document.querySelectorAll('.losses .u-series')]"
    return dict(page.execute_script(f"return {rows}.map((r) => [...r.cells].map((c) => c.textContent))"))


def test_it_opens_without_an_error_asks_for_nothing_and_shows_users_words_as_text(page):
    assert page.get_log("browser") == []
    messages = [json.loads(entry["message"])["message"] for entry in page.get_log("performance")]
    urls = [m["params"]["request"]["url"] for m in messages if m["method"] == "Network.requestWillBeSent"]
    assert {url for url in urls if not url.startswith("data:image/png")} == {page.current_url}
    assert one(page, ".claim h2").text == f"Claim: RAF is better. {HOSTILE}"
    assert page.execute_script("return document.querySelectorAll('img, b:not(#table-main td.number b)').length") == 0


def test_tables_sort_by_value_in_both_directions_with_missing_values_last(page):
    up, down = (sorted_by(page, "pretraining-differences", "Δ (95% CI)") for _ in range(2))
    values = [float(text.split()[0].replace("−", "-")) for text in up]
    assert values == sorted(values) and min(values) < 0 < max(values) and down == up[::-1]
    up, down = (sorted_by(page, "main", "loss") for _ in range(2))
    assert up != down and sorted(up) == sorted(down), "under a row of common headings too"
    assert [sorted_by(page, "runs", "result")[-1] for _ in range(2)] == ["–", "–"]


def test_tables_sort_by_keyboard(page):
    heading = one(page, "#table-runs th")
    for key, order in ((Keys.ENTER, "ascending"), (Keys.SPACE, "descending")):
        page.execute_script("arguments[0].closest('details')?.setAttribute('open', '')", heading)
        heading.find_element("css selector", "button").send_keys(key)
        assert heading.get_attribute("aria-sort") == order


def test_the_chart_reads_every_runs_loss_and_hides_an_activation(page, runs):
    page.execute_script("document.querySelectorAll('.losses')[0].remove()")  # leaves bert-nano's
    one(page, ".losses .plot").send_keys(Keys.ARROW_RIGHT)
    shown = legend(page)
    at = ("validation", int(shown["step"]))
    losses = [row["loss"] for run in runs[7:14] for row in run.metrics() if (row["kind"], row["step"]) == at]
    assert (shown["raf, seed 6"], shown["raf"]) == (f"{losses[6]:.4f}", f"{sum(losses) / 7:.4f}")
    (name,) = (th for th in page.find_elements("css selector", ".losses .u-series th") if th.text == "raf")
    name.click()
    assert len(page.find_elements("css selector", ".losses .u-series.u-off")) == 8  # with its seeds


def test_zoom_training_losses_and_a_logarithmic_scale_change_the_chart(page):
    seen = [page.execute_script(CANVAS)]
    plot = one(page, ".losses .u-over")
    page.execute_script("arguments[0].scrollIntoView({block: 'center'})", plot)
    ActionChains(page, duration=50).click_and_hold(plot).move_by_offset(200, 0).release().perform()
    seen.append(page.execute_script(CANVAS))
    ActionChains(page).double_click(plot).perform()
    seen.append(page.execute_script(CANVAS))
    for choice in ("log", "train"):
        one(page, f".losses [name={choice}]").click()
        seen.append(page.execute_script(CANVAS))
    assert len(set(seen)) == 5


def test_with_few_validations_the_chart_opens_on_the_training_loss(browser, tmp_path):
    write_report(tmp_path / "report", StudyText("Short", ""), fake_runs.pairs(tmp_path, seeds=2, steps=40), "gelu")
    page = opened(browser, tmp_path / "report" / "report.html")
    one(page, ".losses .plot").send_keys(Keys.ARROW_RIGHT)
    assert int(legend(page)["step"]) < 20, "the first validation"
    one(page, ".losses [name=train]").click()
    assert page.get_log("browser") == []
    assert one(page, "[aria-label='bert-nano: difference to gelu over training'] svg").is_displayed()


def contrast(page, selector):
    """The contrast of an element's text to its background (WCAG 2.2)."""
    script = """
      const element = document.querySelector(arguments[0]);
      let ground = element;
      while (getComputedStyle(ground).backgroundColor === "rgba(0, 0, 0, 0)") ground = ground.parentElement;
      return [getComputedStyle(element).color, getComputedStyle(ground).backgroundColor];
    """
    light = []
    for colour in page.execute_script(script, selector):
        channels = [int(number) / 255 for number in re.findall(r"\d+", colour)[:3]]
        linear = [x / 12.92 if x <= 0.04045 else ((x + 0.055) / 1.055) ** 2.4 for x in channels]
        light.append(0.2126 * linear[0] + 0.7152 * linear[1] + 0.0722 * linear[2])
    return (max(light) + 0.05) / (min(light) + 0.05)


def test_text_stands_out_in_light_and_dark_and_the_choice_is_remembered(browser, report):
    ground = "return getComputedStyle(document.body).backgroundColor"
    seen = []
    for theme in ("light", "dark"):
        page = opened(browser, report, theme=theme)
        seen.append(page.execute_script(ground))
        for selector in ("h1", ".findings", ".badge", "td", "th button", ".notes", "figcaption", "summary", "nav a"):
            assert contrast(page, selector) >= 4.5, (theme, selector)
    one(page, "#theme").click()
    assert page.execute_script(ground) == seen[0] != seen[1]
    page.refresh()
    assert page.execute_script(ground) == seen[0]


def test_a_phone_needs_no_sideways_scrolling(browser, report):
    page = opened(browser, report, PHONE)
    assert page.execute_script("return [document.documentElement.scrollWidth, innerWidth]") == [390, 390]


def test_screen_readers_get_ordered_headings_named_controls_and_working_links(page):
    levels = page.execute_script("return [...document.querySelectorAll('h1,h2,h3')].map((h) => Number(h.tagName[1]))")
    assert levels.count(1) == 1 and levels[0] == 1
    assert all(after - before <= 1 for before, after in itertools.pairwise(levels))
    controls = "[...document.querySelectorAll('button, [role], a, summary')]"
    assert page.execute_script(f"return {controls}.every((e) => (e.ariaLabel ?? e.textContent).trim())")
    links = page.execute_script("return [...document.querySelectorAll('nav a')].map((a) => a.getAttribute('href'))")
    assert len(links) == 8 and all(page.find_elements("css selector", link) for link in links)


def test_it_prints_light_with_nothing_folded_away(browser, report):
    page = opened(browser, report, theme="dark")
    page.execute_script("dispatchEvent(new Event('beforeprint'))")
    assert not page.find_elements("css selector", ".detail:not([open])")
    page.execute_cdp_cmd("Emulation.setEmulatedMedia", {"media": "print"})
    assert page.execute_script("return getComputedStyle(document.body).color") == "rgb(27, 30, 35)"
