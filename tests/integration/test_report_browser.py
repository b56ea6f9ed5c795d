"""The report in a real browser: no external requests, no errors, and every control works."""

import itertools
import json
import re
import shutil

import pytest

from actbench.analysis.plan import Claim, StudyPlan
from support import fake_runs
from support.rows import reported

webdriver = pytest.importorskip("selenium.webdriver", reason="selenium is not installed")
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
    reported(folder, runs, StudyPlan(title=f"Activations {HOSTILE}", about=f"About. {HOSTILE}", claims=(claim,)))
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


def test_it_opens_without_an_error_asks_for_nothing_and_shows_users_words_as_text(page):
    assert page.get_log("browser") == []
    messages = [json.loads(entry["message"])["message"] for entry in page.get_log("performance")]
    urls = [m["params"]["request"]["url"] for m in messages if m["method"] == "Network.requestWillBeSent"]
    assert {url for url in urls if not url.startswith("data:image/png")} == {page.current_url}
    assert one(page, ".claim h2").text == f"Claim: RAF is better. {HOSTILE}"
    assert page.execute_script("return document.querySelectorAll('img, b:not(#table-main td.number b)').length") == 0


def test_tables_sort_by_value_in_both_directions_with_missing_values_last(page):
    up, down = (sorted_by(page, "pretraining-differences", "Δ (95% CI)") for _ in range(2))
    assert up.pop() == down.pop() == "–"
    values = [float(text.split()[0].replace("−", "-")) for text in up]
    assert values == sorted(values) and min(values) < 0 < max(values) and down == up[::-1]
    up, down = (sorted_by(page, "main", "loss") for _ in range(2))
    assert up != down and sorted(up) == sorted(down)
    assert [sorted_by(page, "runs", "result")[-1] for _ in range(2)] == ["–", "–"]


def test_tables_sort_by_keyboard(page):
    heading = one(page, "#table-runs th")
    for key, order in ((Keys.ENTER, "ascending"), (Keys.SPACE, "descending")):
        page.execute_script("arguments[0].closest('details')?.setAttribute('open', '')", heading)
        heading.find_element("css selector", "button").send_keys(key)
        assert heading.get_attribute("aria-sort") == order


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
    assert len(links) == 5 and all(page.find_elements("css selector", link) for link in links)


def test_it_prints_light_with_nothing_folded_away(browser, report):
    page = opened(browser, report, theme="dark")
    page.execute_script("dispatchEvent(new Event('beforeprint'))")
    assert not page.find_elements("css selector", ".detail:not([open])")
    page.execute_cdp_cmd("Emulation.setEmulatedMedia", {"media": "print"})
    assert page.execute_script("return getComputedStyle(document.body).color") == "rgb(27, 30, 35)"
