"use strict";
addEventListener("DOMContentLoaded", () => {
  if (typeof Plotly === "undefined") return;
  const ink = (role) => getComputedStyle(document.documentElement).getPropertyValue("--" + role).trim();
  const draw = () => document.querySelectorAll("[data-points]").forEach((node) => {
    const points = JSON.parse(node.dataset.points);
    const reach = (end) => points.map(({ found }) => found?.interval ? Math.abs(found.interval[end] - found.mean) : null);
    const title = (text) => ({ text: text.replace(/</g, "&lt;"), font: { size: 11 }, standoff: 6 });
    const trace = {
      x: points.map(({ value }) => value), y: points.map(({ found }) => found?.mean ?? null),
      text: points.map(({ words }) => words.join("<br>")), hoverinfo: "text", mode: "lines+markers",
      line: { color: ink("blue"), width: 1.4 }, marker: { size: 7 },
      error_y: { array: reach(1), arrayminus: reach(0), symmetric: false, thickness: 1.4, color: ink("blue") },
    };
    Plotly.react(node, [trace], {
      height: 230, margin: { l: 54, r: 10, t: 8, b: 26 }, paper_bgcolor: "rgba(0,0,0,0)", plot_bgcolor: "rgba(0,0,0,0)",
      font: { family: ink("sans"), color: ink("soft"), size: 12 },
      xaxis: { type: "category", showgrid: false, fixedrange: true, automargin: true, title: title(node.dataset.axis) },
      yaxis: { rangemode: "tozero", gridcolor: ink("grid"), zerolinecolor: ink("rule"), fixedrange: true, nticks: 5,
        automargin: true, title: title(node.dataset.unit), tickformat: node.dataset.unit === "share" ? "~%" : ",~f" },
    }, { displayModeBar: false, responsive: true });
  });
  draw();
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", draw);
});
