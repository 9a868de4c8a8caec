// What every page needs. All of it is comfort: links and forms work without scripts.
(() => {
  const $ = (selector, from = document) => from.querySelector(selector);
  const $$ = (selector, from = document) => [...from.querySelectorAll(selector)];
  const root = document.documentElement;
  const make = (tag, properties) => Object.assign(document.createElement(tag), properties);
  const link = path => new URL(root.dataset.base + path, location.href);
  root.classList.add("script");

  // Until a zone is chosen, times are in the browser's. This begins with the next page or update.
  const browserZone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  if (root.dataset.zone === "UTC" && browserZone && !document.cookie.includes("everbell_zone=")) {
    // The browser ignores this if a zone was chosen, because that cookie is HttpOnly.
    document.cookie = `everbell_zone=${encodeURIComponent(browserZone)}; path=/; max-age=31536000; samesite=lax`;
  }
  const suggestZones = input => {
    if (!$("#zone-names")) document.body.append(make("datalist", { id: "zone-names" }));
    const zones = ["UTC", ...Intl.supportedValuesOf("timeZone")];
    $("#zone-names").replaceChildren(...zones.map(value => make("option", { value })));
    input.setAttribute("list", "zone-names");
  };
  for (const input of $$("[data-zones], [name=timezone]")) {
    input.addEventListener("focus", () => suggestZones(input), { once: true });
  }

  // Time: the server's, not this machine's. One timer for the clock and for "in 5 min".
  const ahead = root.dataset.now - Date.now();
  const now = () => Date.now() + ahead;
  const format = options => {
    try {
      return new Intl.DateTimeFormat("en-GB", { timeZone: root.dataset.zone, ...options });
    } catch {
      return null;
    }
  };
  const units = [
    [86400, "d"],
    [3600, "h"],
    [60, "min"],
    [1, "s"],
  ];
  const span = (seconds, maxUnits) => {
    const first = units.findIndex(([size]) => seconds >= size);
    const parts = [];
    for (const [size, name] of units.slice(first, first + maxUnits)) {
      const amount = Math.floor(seconds / size);
      seconds -= amount * size;
      if (amount) parts.push(`${amount} ${name}`);
    }
    return parts.join(" ");
  };
  const relative = seconds => {
    if (seconds > 0) return `in ${span(seconds, 2)}`;
    return seconds > -2 ? "now" : `${span(-seconds, 1)} ago`;
  };
  const write = (element, text) => {
    if (text && element.textContent !== text && !isSelected(element))
      element.firstChild.data = text;
  };
  const isSelected = node => !getSelection().isCollapsed && getSelection().containsNode(node, true);
  const tick = (from = document) => {
    const clock = format({ hour: "2-digit", minute: "2-digit", second: "2-digit" });
    for (const element of $$("[data-clock]", from)) write(element, clock?.format(now()));
    for (const element of $$("[data-rel]", from)) {
      const seconds = Math.round((Date.parse(element.dateTime) - now()) / 1000);
      write(element, relative(seconds));
    }
  };
  setInterval(tick, 1000);

  const status = $(".status");
  let clearTimer;
  const say = (content, lasts = 8000) => {
    status.replaceChildren(content);
    clearTimeout(clearTimer);
    if (lasts) clearTimer = setTimeout(() => status.replaceChildren(), lasts);
  };
  // A long message needs more time to read.
  // A message with a button stays.
  if (status.textContent && !$("button", status))
    say(status.textContent, Math.max(8000, 150 * status.textContent.length));

  // Without scripts, the form of a dialog is its own page.
  const openDialog = async href => {
    const answer = await fetch(href).catch(() => null);
    let form = null;
    if (answer?.ok) {
      const page = new DOMParser().parseFromString(await answer.text(), "text/html");
      form = $(".sheet form", page);
    }
    if (!form) {
      location.href = href;
      return;
    }
    if ($("dialog[open]")) return; // the first click of a double click has opened it
    // The form's addresses are relative to its own page, and not to the one that shows the dialog.
    for (const element of [form, ...$$("a:not([href^='#']), button", form)])
      for (const name of ["action", "formaction", "href"].filter(it => element.hasAttribute(it)))
        element.setAttribute(name, new URL(element.getAttribute(name), answer.url));
    const title = make("h2", { id: "dialog-h", textContent: $("h1", form).textContent });
    $("h1", form).replaceWith(title);
    const box = make("dialog", { onclose: () => box.remove() });
    box.setAttribute("aria-labelledby", title.id);
    box.append(form);
    document.body.append(box);
    box.showModal();
  };
  document.addEventListener("click", event => {
    const on = selector => event.target.closest(selector);
    if (event.ctrlKey || event.metaKey || event.shiftKey) return;
    if (on("[data-dialog]")) {
      event.preventDefault();
      openDialog(on("[data-dialog]").href);
    }
    if (on("[data-open]")) document.getElementById(on("[data-open]").dataset.open).showModal();
    if (on("dialog [data-close]")) {
      event.preventDefault();
      on("dialog").close();
    }
    for (const menu of $$(".menu[open]"))
      if (!menu.contains(event.target) || on("[data-dialog]")) menu.open = false;
  });

  // Forms that arrive with an update have no token and no page id. The server ignores a form that
  // is sent twice, but then can't show a new secret again. So a double click sends it only once.
  const token = $("[name=csrf]")?.value;
  let pageId = $("[name=page_id]")?.value;
  let sentAt = 0;
  document.addEventListener("submit", event => {
    const field = $("[name=csrf]", event.target);
    if (!field || event.submitter?.formMethod === "dialog") return;
    field.value ||= token;
    const idField = event.target.elements.page_id;
    // A dialog has the id of the page that it was read from.
    if (!event.target.closest("dialog")) idField.value = pageId;
    if (Date.now() - sentAt < 1500) event.preventDefault();
    else sentAt = Date.now();
  });
  addEventListener("pageshow", event => {
    sentAt = 0;
    // After Back, a press of the same button is a new request.
    if (event.persisted) pageId = crypto.getRandomValues(new Uint32Array(2)).join("-");
  });

  // A long change takes several requests. The pause lets a person read the progress, and stop.
  const unfinished = $("[data-continue]");
  if (unfinished) {
    const timer = setTimeout(() => unfinished.requestSubmit(), 500);
    unfinished.onclick = () => clearTimeout(timer);
  }

  // Selection: the style sheet shows the buttons, and this counts the jobs.
  const counter = $("[data-bulk] output");
  const boxesIn = part => $$("[name=job][type=checkbox]", part);
  const tickedIn = part => boxesIn(part).filter(box => box.checked).length;
  const count = () => {
    if (!counter) return;
    counter.textContent = tickedIn(document) ? `${tickedIn(document)} selected` : "";
    for (const all of $$("[data-all]")) {
      const table = all.closest("table");
      all.checked = tickedIn(table) > 0 && tickedIn(table) === boxesIn(table).length;
      all.indeterminate = tickedIn(table) > 0 && !all.checked;
    }
  };
  document.addEventListener("change", ({ target }) => {
    if (target.matches("[data-all]"))
      for (const box of boxesIn(target.closest("table"))) box.checked = target.checked;
    count();
  });

  // The ticks survive one step: to another page of the list, or to a confirmation and back.
  const selection = $("[data-selection]");
  const carryTicks = () => {
    const ticks = $$("[name=job]:checked").map(box => [box.value, box.getAttribute("aria-label")]);
    sessionStorage.setItem("ticks", JSON.stringify({ list: listOf(location), ticks }));
  };
  const listOf = ({ search }) => {
    const query = new URLSearchParams(search);
    for (const name of ["offset", "size"]) query.delete(name);
    return query.toString();
  };
  const restoreTicks = () => {
    const carried = JSON.parse(sessionStorage.getItem("ticks"));
    sessionStorage.removeItem("ticks");
    // A message means that the action was done.
    if (carried?.list !== listOf(location) || status.textContent.trim()) return;
    const elsewhere = $("[data-elsewhere]");
    for (const [value, ariaLabel] of carried.ticks) {
      let box = $$("[name=job]").find(listed => listed.value === value);
      if (!box) {
        box = make("input", { type: "checkbox", name: "job", value });
        box.setAttribute("aria-label", ariaLabel);
        const label = make("label");
        label.append(box, ariaLabel.replace("Select ", ""));
        elsewhere.append(label);
        elsewhere.hidden = false;
      }
      box.checked = true;
    }
  };
  if (selection) {
    restoreTicks();
    selection.addEventListener("submit", carryTicks);
    selection.addEventListener("click", ({ target }) => target.closest("#pages a") && carryTicks());
  }
  count();

  if (navigator.clipboard) {
    for (const snippet of $$(".copy")) {
      const button = make("button", { type: "button", className: "quiet", textContent: "Copy" });
      button.onclick = () =>
        navigator.clipboard.writeText($("code", snippet).textContent).then(() => say("Copied"));
      snippet.append(button);
    }
  }

  // Keys: never while typing, and they can be switched off (WCAG 2.1.4).
  const keys = $("[data-keys]");
  keys.checked = localStorage.getItem("keys") !== "off";
  keys.onchange = () => localStorage.setItem("keys", keys.checked ? "on" : "off");
  const pages = { o: "", j: "jobs", r: "runs", n: "nodes" };
  const row = () => document.activeElement.closest("[data-row]");
  const step = by => {
    const rows = $$("[data-row]");
    const index = rows.indexOf(row()) + by;
    const next = rows[Math.max(0, Math.min(rows.length - 1, index))];
    if (next) $("th a", next)?.focus();
  };
  const actions = {
    "/": () => $("[data-key='/']")?.focus(),
    "?": () => $("#keys").showModal(),
    j: () => step(1),
    k: () => step(-1),
    x: () => row() && $("[type=checkbox]", row())?.click(),
  };
  let isAfterG = false;
  document.addEventListener("keydown", event => {
    const isTyping = event.target.closest("input:not([type=checkbox]), select, textarea, dialog");
    if (event.key === "Escape") for (const menu of $$(".menu[open]")) menu.open = false;
    if (event.ctrlKey || event.metaKey || event.altKey || isTyping || !keys.checked) return;
    if (isAfterG && event.key in pages) {
      location.href = link(pages[event.key]);
      return;
    }
    isAfterG = event.key === "g";
    if (event.key in actions) {
      event.preventDefault();
      actions[event.key]();
    }
  });

  window.everbell = { $, $$, make, link, now, format, tick, say, isSelected };
})();
