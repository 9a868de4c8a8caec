// The preview beside a job's form follows what is typed.
(() => {
  const { $ } = window.everbell;
  const form = $("[data-preview]");
  if (!form) return;
  const FIELDS = ["csrf", "when", "times", "day", "every", "cron", "once", "timezone", "gap", "twice", "exclude", "start", "end", "week_start", "on_day_off"];
  let wait, asked = 0;
  const show = async () => {
    const body = new URLSearchParams([...new FormData(form)].filter(([name]) => FIELDS.includes(name)));
    const number = ++asked, answer = await fetch(form.dataset.preview, { method: "POST", body }).catch(() => null);
    const html = answer?.ok && !answer.redirected && await answer.text();
    if (html && number === asked) $("[data-previewed]").innerHTML = html;
  };
  form.addEventListener("input", event => {
    // The summary of a folded setting shows what was saved, so it is outdated now.
    const summary = event.target.closest(".folds details")?.querySelector("summary span");
    if (summary) summary.textContent = "Changed";
    if (!FIELDS.includes(event.target.name)) return;
    clearTimeout(wait);
    wait = setTimeout(show, 250);
  });
  form.addEventListener("click", event => {
    const time = event.target.dataset.use;
    if (time) { form.elements.times.value = time; show(); }
  });
})();

// A form keeps what was typed: over a reload, a lost connection and the end of the session.
(() => {
  const { $, $$, make, link } = window.everbell;
  // This page shows a new secret. Reloading it must not send its form again.
  if ($("[data-once]")) history.replaceState(null, "", $("[data-once] .acts a").href);
  const who = $(".who")?.textContent;
  if (who === undefined) return;

  const FORMS = "form.edit, form.hold, form[method=post]:has(textarea)";
  // These may hold passwords or secret values. They are never stored, so leaving asks first.
  const isPrivate = it => it.type === "password" || /password/.test(it.autocomplete) || ["value", "env", "headers", "to", "mail", "check"].includes(it.name)
    || (it.name === "text" && /\/crontab/.test(it.form.getAttribute("action")));
  const isBox = it => ["radio", "checkbox"].includes(it.type);
  const fields = form => $$("input[name]:not([type=hidden]), textarea, select", form);
  const idOf = it => isBox(it) ? `${it.name}=${it.value}` : it.name;
  const valueOf = it => isBox(it) ? it.checked : it.value;
  const first = new WeakMap();
  const edited = form => fields(form).filter(it => valueOf(it) !== first.get(it));
  const keyOf = form => {
    const { pathname, search } = new URL(form.getAttribute("action"), location.href);
    return `draft ${who} ${pathname}${search} ${$$("[type=hidden]:is([name=job], [name=from])", form).map(it => it.value)}`;
  };
  const stored = use => { try { return use(sessionStorage); } catch { return null; } }; // it may be full, or switched off
  const forget = form => stored(it => it.removeItem(keyOf(form)));
  const note = (form, ...content) => {
    const it = make("p", { className: "problem", role: "alert" });
    it.append(...content);
    $("[data-note]", form.parentNode)?.remove();
    it.dataset.note = "";
    if ($("h1, h2#dialog-h", form)) $("h1, h2#dialog-h", form).after(it); else form.before(it);
    it.scrollIntoView({ block: "center" });
  };

  const keep = form => {
    const values = edited(form).filter(it => !isPrivate(it)).map(it => [idOf(it), valueOf(it)]);
    // With this, the server knows what the edits were based on.
    const base = $$("[type=hidden][name=seen]", form).map(it => [it.name, it.value]);
    if (!values.length) forget(form); else stored(it => it.setItem(keyOf(form), JSON.stringify({ values, base })));
  };
  let isLeaving = false;
  const restore = form => {
    const draft = JSON.parse(stored(it => it.getItem(keyOf(form)))), values = new Map(draft?.values);
    for (const it of fields(form)) first.set(it, valueOf(it));
    const known = fields(form).filter(it => values.has(idOf(it)));
    if (!known.length) return;
    for (const [name, value] of draft.base) if (form.elements[name]) form.elements[name].value = value;
    for (const it of known) it[isBox(it) ? "checked" : "value"] = values.get(idOf(it));
    for (const it of known) {
      for (let fold = it; (fold = fold.parentNode.closest("details"));) fold.open = true;
      it.dispatchEvent(new Event("input", { bubbles: true }));
    }
    const discard = () => { forget(form); isLeaving = true; location.replace(location.href.split("#")[0]); };
    note(form, "This is what you typed earlier. It isn't saved yet. ", make("button", { type: "button", textContent: "Discard it", onclick: discard }));
  };
  $$(FORMS).forEach(restore);
  new MutationObserver(() => {
    for (const form of $$(FORMS)) if (fields(form).some(it => !first.has(it))) {
      restore(form);
      form.closest("dialog")?.addEventListener("close", () => forget(form));
    }
  }).observe(document.body, { childList: true });
  document.addEventListener("input", ({ target }) => { if (target.form?.matches(FORMS)) keep(target.form); });
  document.addEventListener("click", ({ target }) => { if (target.matches("form [data-close]")) forget(target.closest("form")); });
  addEventListener("pageshow", () => { isLeaving = false; });
  addEventListener("beforeunload", event => {
    if (!isLeaving && $$(FORMS).some(form => edited(form).some(isPrivate))) event.preventDefault();
  });

  // The page stays until the server is there and the session is valid.
  document.addEventListener("submit", async event => {
    const form = event.target, button = event.submitter;
    if (/\/sign-out$/.test(form.getAttribute("action"))) {
      stored(it => Object.keys(it).filter(key => key.startsWith("draft ")).forEach(key => it.removeItem(key)));
    }
    if (event.defaultPrevented || !form.matches(FORMS)) return;
    event.preventDefault();
    if (form.ariaBusy) return;
    form.ariaBusy = "true";
    const answer = await fetch(link("form-token")).catch(() => null);
    const token = answer?.ok && answer.headers.get("content-type").startsWith("text/plain") && await answer.text().catch(() => null);
    form.ariaBusy = null;
    if (!token) {
      const signIn = make("a", { href: link("sign-in"), target: "_blank", textContent: "Sign in in a new tab" });
      if (answer?.redirected || answer?.status === 401) note(form, "Not saved: your session has ended. ", signIn, ", then send this form again.");
      else note(form, "Not saved: the server is unavailable. Try again in a moment.");
      return;
    }
    form.elements.csrf.value = token;
    const pressed = make("input", { type: "hidden", name: button?.name ?? "", value: button?.value ?? "" });
    form.append(pressed);
    forget(form);
    isLeaving = true;
    form.submit();
    pressed.remove();
  });
})();
