// The login by password. A browser that has presented the certificate of a user never sees this page.

import { isLocal, logIn } from "../api.js";
import { field, input } from "../dialog.js";
import { h } from "../dom.js";
import { sentence } from "../format.js";
import { empty, notice, prose } from "../widgets.js";

export const LEADERLESS_LOGIN =
  "After a minute without a leader, a member serves only users with the role `ios:monitor`, " +
  "because it may have missed a change of permissions.";
const USED_LINK =
  "Each link that `ios ui` prints works only once, so open the newest link in its output. " +
  "If somebody else has used your link, stop `ios ui`.";

const explain = ({ message }) => (message === "no leader" ? prose(LEADERLESS_LOGIN) : sentence(message));

export function login(identity, redraw) {
  if (isLocal) return () => h("main.alone", empty("access", "This browser needs a new link", USED_LINK));
  let error;
  let isBusy = false;

  async function onsubmit(event) {
    event.preventDefault();
    const { user, password } = event.target.elements;
    isBusy = true;
    error = undefined;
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
    error && notice("bad", "Not logged in.", explain(error)),
    h("small", prose("`ios ui` opens the console with the credentials of your command line.")),
  ];
  return () => h("main.alone", h("form.card.login", { onsubmit }, form()));
}
