// Modal forms. Every write of the console is confirmed in one, so opening a URL can never cause a write.

import { h, patch } from "./dom.js";
import { sentence } from "./format.js";
import { button, notice, toast } from "./widgets.js";

export const field = (label, control, hint) => h("label.field", h("span", label), control, hint && h("small", hint));
export const input = (name, attributes) =>
  h("input", { name, autocomplete: "off", spellcheck: "false", ...attributes });

export function select(name, choices) {
  const options = choices.map(([value, label]) => h("option", { value }, label));
  return h("select", { name, required: true }, options);
}

function failure(error) {
  const isUnknown = ["gone", "unavailable"].includes(error.kind);
  return notice("bad", isUnknown ? "The outcome is unknown." : "Not done.", sentence(error.message));
}

/**
 * Opens a dialog. `draw` returns `{ title, body, action, tone }`; without `action`, it can only be closed. `submit` gets
 * the fields. It returns a message of success, or nothing to keep the dialog open.
 */
export function openDialog(view, draw, submit) {
  const dialog = h("dialog", { "aria-labelledby": "dialog-title" });
  const closed = new AbortController();
  let error;
  let isBusy = false;

  async function onsubmit(event) {
    event.preventDefault();
    isBusy = true;
    error = undefined;
    redraw();
    try {
      const message = await submit(Object.fromEntries(new FormData(event.target)));
      if (message) {
        dialog.close();
        toast(message);
      }
    } catch (caught) {
      error = caught;
    }
    isBusy = false;
    redraw();
    view.refresh();
  }

  function redraw() {
    const { title, body, action, tone = "primary" } = draw();
    const cancel = button(action ? "Cancel" : "Close", () => dialog.close());
    cancel.disabled = isBusy;
    const confirm = action && h("button.button", { class: tone, disabled: isBusy }, action);
    const parts = [h("h2", { id: "dialog-title" }, title), h("div.body", body, error && failure(error))];
    patch(dialog, h("form", { onsubmit }, parts, h("footer", cancel, confirm)));
  }

  // A write cannot be cancelled, and its outcome must be seen.
  dialog.oncancel = () => !isBusy;
  dialog.onclose = () => {
    closed.abort();
    dialog.remove();
  };
  redraw();
  document.body.append(dialog);
  dialog.showModal();
  return { redraw, signal: closed.signal };
}
