// The login by password. A browser that has presented the certificate of a user never sees it.

import { logIn } from "../api.js";
import { field, input } from "../dialog.js";
import { h } from "../dom.js";
import { sentence } from "../format.js";
import { notice } from "../widgets.js";

export function login(identity, redraw) {
  let error;
  let isBusy = false;

  async function onsubmit(event) {
    event.preventDefault();
    const { user, password } = event.target.elements;
    [isBusy, error] = [true, undefined];
    redraw();
    try {
      await logIn(user.value, password.value);
      await identity.refresh();
    } catch (caught) {
      error = caught;
      password.select();
    }
    isBusy = false;
    redraw();
  }

  const form = () => [
    h("img", { src: "icon.svg", alt: "" }),
    h("div", h("h1", "Log in"), h("p.muted", location.host)),
    !isSecureContext && notice("warn", "No TLS.", "Anyone in the network can read your password."),
    field("User", input("user", { required: true, autocomplete: "username", autocapitalize: "none" })),
    field("Password", input("password", { required: true, type: "password", autocomplete: "current-password" })),
    h("button.button.primary", { disabled: isBusy }, "Log in"),
    error && notice("bad", "Not logged in.", sentence(error.message)),
    h("small", "With the client certificate of a user in your browser, you need no password."),
  ];
  return () => h("main.alone", h("form.card.login", { onsubmit }, form()));
}
