// The light/dark theme switch, and table sorting.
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
})();
