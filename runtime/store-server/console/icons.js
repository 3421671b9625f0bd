// Line icons on a grid of 16 by 16.

import { h } from "./dom.js";

const RING = "M8 1.75a6.25 6.25 0 1 0 0 12.5 6.25 6.25 0 0 0 0-12.5";
const PATHS = {
  overview: "M2 2h5v6H2zM9.5 2H14v3.5H9.5zM9.5 8H14v6H9.5zM2 10.5h5V14H2z",
  events: "M9 1.75 3 9h4.5L7 14.25 13 7H8.5z",
  keys: "M5 8a3 3 0 1 0 0 6 3 3 0 0 0 0-6M7.2 8.8 13.5 2.5M11.5 4.5l2 2",
  history: `${RING}M8 4.5V8l2.5 1.5`,
  locks: "M3 7h10v7H3zM5.25 7V4.75a2.75 2.75 0 0 1 5.5 0V7M8 10v1.25",
  clients: "M1.5 8.5H4l2-6 4 11 2-5h2.5",
  access: "M8 2a2.75 2.75 0 1 0 0 5.5A2.75 2.75 0 0 0 8 2M2.75 14c0-5.25 10.5-5.25 10.5 0",
  directory: "M1.75 3H6l1.5 2h6.75v8H1.75z",
  file: "M3.5 1.75H9l3.5 3.5v9h-9zM9 1.75v3.5h3.5",
  chevron: "m6 4 4 4-4 4",
  search: "M7 2.5a4.5 4.5 0 1 0 0 9 4.5 4.5 0 0 0 0-9M10.3 10.3 14 14",
  plus: "M8 3v10M3 8h10",
  close: "m4.5 4.5 7 7m0-7-7 7",
  undo: "M5.5 3 2.5 6l3 3M2.5 6H10a3.5 3.5 0 0 1 0 7H7",
  copy: "M5.5 5.5H14V14H5.5zM2 10.5V2h8.5",
  check: `${RING}M5.25 8.25l2 2 3.5-4`,
  alert: "M8 2l6.5 11.5h-13zM8 6.5v3M8 11.5v.01",
  info: `${RING}M8 7.5V11M8 5v.01`,
  forbidden: `${RING}M3.6 3.6l8.8 8.8`,
  theme: "M13.75 9.5A6 6 0 1 1 6.5 2.25a5.2 5.2 0 0 0 7.25 7.25",
  exit: "M6.5 2.5h-4v11h4M6.5 8H14M11 5l3 3-3 3",
};

export const icon = (name) =>
  h("svg.icon", { viewBox: "0 0 16 16", "aria-hidden": "true" }, h("path", { d: PATHS[name] }));
