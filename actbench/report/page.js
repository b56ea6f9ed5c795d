// The light/dark theme switch, table sorting, and the loss curves (one uPlot chart per model).
(() => {
  "use strict";

  // A page that is opened from disk may have no localStorage. The theme is then kept only until the page closes.
  const root = document.documentElement;
  try { root.dataset.theme = localStorage.getItem("actbench-theme") ?? ""; } catch { /* use the system's theme */ }
  document.getElementById("theme").addEventListener("click", () => {
    const dark = root.dataset.theme ? root.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
    root.dataset.theme = dark ? "light" : "dark";
    try { localStorage.setItem("actbench-theme", root.dataset.theme); } catch { /* not saved */ }
  });

  // Expand all sections for printing.
  addEventListener("beforeprint", () => { for (const detail of document.querySelectorAll(".detail")) detail.open = true; });

  // Parses a cell's leading number, as in "−0.021 [−0.031, −0.011]", "1,363,000" or "12.3 M"; null sorts last.
  const UNITS = { K: 1e3, M: 1e6, B: 1e9, s: 1, min: 60, h: 3600, d: 86400 };
  function number(text) {
    const match = /^<?\s*([+−-]?[\d,]*\.?\d+)(?:\s+(K|M|B|s|min|h|d)\b)?/.exec(text);
    return match ? Number(match[1].replaceAll(",", "").replace("−", "-")) * (UNITS[match[2]] ?? 1) : null;
  }

  function sort(table, head) {
    const descending = head.ariaSort === "ascending";
    for (const cell of head.parentElement.cells) cell.ariaSort = null;
    head.ariaSort = descending ? "descending" : "ascending";
    const key = (row) => {
      const text = row.cells[head.cellIndex].textContent.trim();
      return head.classList.contains("number") ? number(text) : text;
    };
    const order = (a, b) => (typeof a === "string" ? a.localeCompare(b, undefined, { numeric: true }) : a - b);
    const rows = [...table.tBodies[0].rows].map((row) => [key(row), row]);
    rows.sort(([a], [b]) => (a === null || b === null ? (a === null) - (b === null) : order(a, b) * (descending ? -1 : 1)));
    table.tBodies[0].append(...rows.map(([, row]) => row));
  }
  for (const button of document.querySelectorAll("th button")) {
    button.addEventListener("click", () => sort(button.closest("table"), button.parentElement));
  }

  function draw(box, data, kind, log) {
    box.replaceChildren();
    const [steps] = data[kind];
    if (!steps) return null; // no loss of this kind was logged
    const means = data.lines.filter((line, place) => line.of === place).length;
    const dots = kind === "validation" && data.few_validations; // too few points to draw a curve
    const series = data.lines.map(({ label, colour }, place) => ({
      label, stroke: colour, width: place < means ? 2.2 : 0.6, class: place < means ? null : "seed", spanGaps: true, value: (_, loss) => loss?.toFixed(4) ?? "–",
      points: { show: dots, fill: colour, size: place < means ? 9 : 3 }, ...(dots && { paths: () => null }),
    }));
    const chart = new uPlot({
      width: box.clientWidth, height: 380,
      scales: { x: { time: false }, y: { distr: log ? 3 : 1 } },
      axes: [{ label: "step" }, { label: "loss (nats per token)", size: 60, filter: (_, ticks) => ticks }],
      series: [{ label: "step" }, ...series],
      // Toggling an activation's mean toggles its seeds too.
      hooks: { setSeries: [(_, place, { show }) => {
        if (show === undefined || place > means) return;
        data.lines.forEach(({ of }, line) => { if (line >= means && of === place - 1) chart.setSeries(line + 1, { show }, false); });
      }] },
    }, data[kind], box);
    chart.setScale("x", { min: steps.at(-1) / 5, max: steps.at(-1) }); // the initial drop would dwarf all differences
    return chart;
  }

  for (const losses of document.querySelectorAll(".losses")) {
    const data = JSON.parse(losses.querySelector("script").textContent);
    const [box, train, log] = [".plot", "[name=train]", "[name=log]"].map((name) => losses.querySelector(name));
    let chart;
    const redraw = () => { chart = draw(box, data, train.checked ? "train" : "validation", log.checked); };
    redraw();
    for (const choice of [train, log]) choice.addEventListener("change", redraw);
    new ResizeObserver(() => chart?.setSize({ width: box.clientWidth, height: 380 })).observe(box);
    box.addEventListener("keydown", ({ key }) => {
      const move = { ArrowLeft: -1, ArrowRight: 1 }[key];
      if (!move || !chart) return;
      const [first, last] = chart.series[0].idxs; // the visible range
      const place = Math.max(first, Math.min(last, (chart.cursor.idx ?? first - move) + move));
      chart.setCursor({ left: chart.valToPos(chart.data[0][place], "x"), top: 20 });
    });
  }
})();
