// Users and roles. `root` sees and changes all of them, and other users see their own.

import { call } from "../api.js";
import { fromBase64, parse, prefixEnd, show, toUrl, visible } from "../bytes.js";
import { field, input, openDialog, select } from "../dialog.js";
import { h } from "../dom.js";
import { count } from "../format.js";
import { icon } from "../icons.js";
import {
  badge,
  button,
  card,
  empty,
  filter,
  forbidden,
  heading,
  href,
  iconButton,
  loaded,
  muted,
  notice,
  prose,
  table,
} from "../widgets.js";

/** Each row costs a request, so the list is limited. The user can reach the other rows with the filter. */
const ROWS_MAX = 64;
const PERMISSION_LABELS = { READ: "read", WRITE: "write", READWRITE: "read and write" };
const BUILT_IN = new Map([
  ["root", "Everything"],
  ["ios:monitor", "Status, diagnostics and metrics"],
  ["ios:backup", "Monitoring, and backups of all data"],
  ["ios:operator", "Monitoring, members and settings"],
]);

export const mayMonitor = ({ roles = [] }) => roles.some((role) => BUILT_IN.has(role));

const loadUser = async (name) => ({ name, roles: (await call("auth/user/get", { name })).roles ?? [] });
const loadRole = async (name) => ({
  name,
  permissions: BUILT_IN.has(name) ? [] : ((await call("auth/role/get", { role: name })).perm ?? []),
});

/** The keys of a permission. `prefix` or `key` is set unless they are another interval. */
function keysOf(permission) {
  const key = fromBase64(permission.key);
  const end = fromBase64(permission.range_end);
  if (!end) return { key, label: show(key) };
  if (end === "\0" && key <= "\0") return { prefix: "", label: "all keys" };
  if (end === prefixEnd(key)) return { prefix: key, label: `${show(key)}…` };
  return { label: end === "\0" ? `from ${show(key)}` : `${show(key)} to ${show(end)}` };
}

/** What `page` shows if the caller may not read the requested keys. It links to the keys that the caller may read. */
export function readableKeys(view, caller, page) {
  const roles = view.poll("own roles", async () => Promise.all((await loadUser(caller.user)).roles.map(loadRole)));
  const permissions = (roles.value ?? [])
    .flatMap((role) => role.permissions)
    .filter((permission) => permission.permType !== "WRITE");
  const link = ({ key, prefix, label }) =>
    key || prefix ? h("a.chip.key", { href: href(key ? "key" : page, { key, prefix }) }, label) : badge(label);
  const allowed = [...new Map(permissions.map(keysOf).map((range) => [range.label, range])).values()];
  const links = allowed.slice(0, ROWS_MAX).map(link);
  if (roles.isLoading) return loaded(roles);
  // If the URL names no key or prefix, the user is looking for their own keys.
  if (links.length && !/[?&](key|prefix)=/.test(location.hash)) {
    const query = [`prefix=${toUrl(allowed[0].prefix ?? "")}`, ...location.hash.split("?").slice(1)].join("&");
    if (links.length === 1 && allowed[0].prefix) location.replace(`#/${page}?${query}`);
    return empty("keys", "Your keys", "You have access to these keys:", h("div.chips", links));
  }
  const offer = links.length ? " You can read these:" : "";
  return forbidden(`You may not read these keys.${offer}`, h("div.chips", links));
}

async function loadAll(caller, search, progress) {
  const ownUser = caller.user && (await loadUser(caller.user));
  const isRoot = !ownUser || ownUser.roles.includes("root");
  const userNames = isRoot ? ((await call("auth/user/list")).users ?? []) : [ownUser.name];
  const listed = isRoot ? [...((await call("auth/role/list")).roles ?? []), ...BUILT_IN.keys()] : ownUser.roles;
  const roleNames = [...new Set(listed)];
  const rows = (names, load) => {
    const matching = names.filter((name) => visible(name).includes(show(search))).slice(0, ROWS_MAX);
    return Promise.all(matching.map((name) => load(name).finally(progress)));
  };
  const [users, roles] = await Promise.all([rows(userNames, loadUser), rows(roleNames, loadRole)]);
  return { isRoot, userNames, roleNames, users, roles };
}

/** A handler that opens a form, and calls `method` with the message that `request` makes of its fields. */
function change(view, title, body, method, request) {
  const tone = /delete|revoke/.test(method) ? "danger" : "primary";
  const draw = () => ({ title: visible(title), body: body(), action: title.split(" ")[0], tone });
  return () => openDialog(view, draw, (fields) => call(`auth/${method}`, request(fields)).then(() => "Done"));
}

const atOnce = () => h("p", "This takes effect immediately, even for open connections and watches.");
const nameField = () => field("Name", input("name", { required: true }));
const passwordField = () =>
  field(
    "Password",
    input("password", { type: "password", autocomplete: "new-password" }),
    "Without a password, the user needs a client certificate.",
  );
const shown = (rows, names) => rows.length < names.length && muted(`${rows.length} of ${count(names.length)}`);

function userCard(view, { isRoot, users, userNames, roleNames }) {
  const roles = ({ name, roles }) => {
    const chip = (role) => {
      const revoke = change(view, `Revoke ${role} from ${name}?`, atOnce, "user/revoke", () => ({ name, role }));
      return h("span.chip", visible(role), isRoot && iconButton("close", `Revoke ${role} from ${name}`, revoke));
    };
    const choices = () => roleNames.filter((role) => !roles.includes(role)).map((role) => [role, visible(role)]);
    const title = `Grant a role to ${name}`;
    const form = () => field("Role", select("role", choices()));
    const grant = change(view, title, form, "user/grant", ({ role }) => ({ user: name, role }));
    return h("div.chips", roles.map(chip), isRoot ? iconButton("plus", title, grant) : !roles.length && muted("none"));
  };
  const actions = ({ name }) => {
    const set = change(view, `Set the password of ${name}`, passwordField, "user/changepw", (fields) => ({
      name,
      ...fields,
    }));
    const remove = change(view, `Delete the user ${name}?`, atOnce, "user/delete", () => ({ name }));
    return isRoot && h("div.actions", button("Password", set, "small"), button("Delete", remove, "small"));
  };
  const add = change(
    view,
    "Add a user",
    () => [nameField(), passwordField()],
    "user/add",
    (fields) => fields,
  );
  const list = table(users, [
    ["User", (user) => h("b", visible(user.name)), "name"],
    ["Roles", roles],
    ["", actions],
  ]);
  const none = empty("access", "No users", userNames.length ? "No name matches." : "Add the user `root` first.");
  const aside = [shown(users, userNames), isRoot && button([icon("plus"), "Add user"], add, "small")];
  return card("Users", aside, users.length ? list : none);
}

function grantPermission(view, name) {
  const form = () => [
    field("Right", select("permType", Object.entries(PERMISSION_LABELS))),
    field("On", select("scope", Object.entries({ prefix: "all keys with this prefix", key: "this key only" }))),
    field("Key or prefix", input("text"), "The empty prefix covers all keys."),
  ];
  const request = ({ permType, scope, text }) => {
    const [key, end] = scope === "prefix" ? [parse(text) || "\0", prefixEnd(parse(text))] : [parse(text), ""];
    return { name, perm: { permType, key: btoa(key), range_end: btoa(end) } };
  };
  const title = `Grant a permission to ${name}`;
  return iconButton("plus", title, change(view, title, form, "role/grant", request));
}

function roleCard(view, { isRoot, roles, roleNames }) {
  const permissions = ({ name, permissions }) => {
    if (BUILT_IN.has(name)) return muted(BUILT_IN.get(name));
    const chip = (permission) => {
      const { label } = keysOf(permission);
      const title = `Revoke ${label} from ${name}`;
      const revoke = change(view, `${title}?`, atOnce, "role/revoke", () => ({ role: name, ...permission }));
      const accessLabel = muted(PERMISSION_LABELS[permission.permType ?? "READ"]);
      return h("span.chip", accessLabel, h("span.key", label), isRoot && iconButton("close", title, revoke));
    };
    return h("div.chips", permissions.map(chip), isRoot && grantPermission(view, name));
  };
  const actions = ({ name }) => {
    const remove = change(view, `Delete the role ${name}?`, atOnce, "role/delete", () => ({ role: name }));
    return BUILT_IN.has(name) ? badge("built in") : isRoot && button("Delete", remove, "small");
  };
  const add = change(view, "Add a role", nameField, "role/add", (fields) => fields);
  const list = table(roles, [
    ["Role", (role) => h("b", visible(role.name)), "name"],
    ["Permissions", permissions],
    ["", actions, "number"],
  ]);
  const none = empty("access", "No roles", roleNames.length ? "No name matches." : "`root` can grant you a role.");
  const aside = [shown(roles, roleNames), isRoot && button([icon("plus"), "Add role"], add, "small")];
  return card("Roles", aside, roles.length ? list : none);
}

export function access(view, { search = "" }, caller) {
  const state = view.poll("access", ({ progress }) => loadAll(caller, search, progress));
  const draw = (all) => [
    !caller.user &&
      notice("warn", "Authentication is off.", prose("Every client has full access until you run `ios auth enable`.")),
    !all.isRoot &&
      notice("info", "These are your own permissions.", prose("Only the role `root` can see and change all users.")),
    userCard(view, all),
    roleCard(view, all),
  ];
  const target = (search) => href("access", { search });
  return () => [
    heading("Access", "Users, roles and permissions", filter("Filter by name", search, target)),
    loaded(state, draw),
  ];
}
