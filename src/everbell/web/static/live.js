// Keeps a page current. One event stream says what changed; the page is read again, and its
// elements with `data-live` are updated in place.
(() => {
  const { $, $$, make, link, now, format, tick, say, isSelected } = window.everbell;
  const { follows, run } = document.body.dataset;
  const log = $(".log");
  const LINES = 1000;
  if (log) log.scrollTop = log.scrollHeight;

  // An update that changes the page's structure reloads it. The server sends the warnings about a
  // form only once, so the tab keeps them over that reload.
  const WARNINGS_KEY = `warnings ${location.pathname}`;
  const reloadWithWarnings = () => {
    try {
      if ($("#warnings")) sessionStorage.setItem(WARNINGS_KEY, $("#warnings").outerHTML);
    } catch {
      /* The storage may be full, or switched off. */
    }
    location.reload();
  };
  try {
    $("main").insertAdjacentHTML("afterbegin", sessionStorage.getItem(WARNINGS_KEY) ?? "");
    sessionStorage.removeItem(WARNINGS_KEY);
  } catch {
    /* Without the storage, nothing was kept. */
  }
  if (follows === undefined) return;

  // What the reader has done stays: typed text, ticked boxes, open menus and selected text.
  const READER_ATTRIBUTES = { INPUT: ["checked"], DETAILS: ["open"] };
  let isBehind = false;
  // Returns the child of `old` that can be updated to `freshChild`: by its id, or else by its place.
  const counterpart = (old, freshChild, oldChild) => {
    if (freshChild.id) return [...old.children].find(child => child.id === freshChild.id);
    const isAlike = oldChild?.nodeName === freshChild.nodeName && !oldChild.id;
    return isAlike ? oldChild : null;
  };
  const update = (old, fresh, keepsOrder) => {
    if (old.nodeType !== Node.ELEMENT_NODE) {
      if (old.data === fresh.data) return;
      if (isSelected(old)) isBehind = true;
      else old.data = fresh.data;
      return;
    }
    if (old.isEqualNode(fresh)) return;
    const isSetByReader = name => READER_ATTRIBUTES[old.tagName]?.includes(name);
    for (const { name } of [...old.attributes])
      if (!fresh.hasAttribute(name) && !isSetByReader(name)) old.removeAttribute(name);
    for (const { name, value } of fresh.attributes)
      if (old.getAttribute(name) !== value && !isSetByReader(name)) old.setAttribute(name, value);
    const ids = node =>
      [...node.children]
        .map(child => child.id)
        .filter(Boolean)
        .join();
    if (keepsOrder && old.matches("table, tbody, ul") && ids(old) !== ids(fresh)) {
      isBehind = true;
      for (const child of old.children) {
        const same = child.id ? fresh.ownerDocument.getElementById(child.id) : null;
        if (same) update(child, same, keepsOrder);
      }
      return;
    }
    const wanted = new Set([...fresh.children].map(child => child.id));
    for (const child of [...old.children]) if (child.id && !wanted.has(child.id)) child.remove();
    let oldChild = old.firstChild;
    for (const freshChild of [...fresh.childNodes]) {
      const same = counterpart(old, freshChild, oldChild);
      if (!same) {
        old.insertBefore(document.importNode(freshChild, true), oldChild);
        continue;
      }
      if (same === oldChild) oldChild = oldChild.nextSibling;
      else old.insertBefore(same, oldChild);
      update(same, freshChild, keepsOrder);
    }
    while (oldChild) {
      const next = oldChild.nextSibling;
      if (!oldChild.matches?.(".copy > button")) oldChild.remove(); // page.js has added that one
      oldChild = next;
    }
  };

  // Rows don't move under the pointer, the focus or a selection.
  const isInUse = region =>
    region.matches(":hover") ||
    region.contains(document.activeElement) ||
    $(":checked", region) ||
    isSelected(region);
  let latest;
  let wasBehind = false;
  const show = (page, force) => {
    const regions = $$("[data-live]");
    if (regions.some(region => !page.getElementById(region.id))) {
      reloadWithWarnings();
      return;
    }
    // The zone changes after a first visit, or with a choice in another tab.
    document.documentElement.dataset.zone = page.documentElement.dataset.zone;
    tick(page);
    latest = page;
    isBehind = false;
    document.title = page.title;
    for (const region of regions)
      update(region, page.getElementById(region.id), !force && isInUse(region));
    if (isBehind && !wasBehind) {
      const catchUp = () => {
        getSelection().empty();
        show(latest, true);
      };
      say(make("button", { textContent: "Show the updates", onclick: catchUp }), 0);
    }
    if (!isBehind && wasBehind) say("");
    wasBehind = isBehind;
    askAgain(page);
  };

  // While the server still computes a part of the page, ask for it at growing intervals.
  let waitMs = 500;
  const askAgain = page => {
    if ("pending" in page.body.dataset && waitMs < 15000) {
      waitMs *= 2;
      setTimeout(refresh, waitMs);
    }
  };

  let isReading = false;
  let pending = "";
  let restUntil = 0;
  let timer;
  const refresh = async (how = "shared") => {
    if (pending !== "now") pending = how;
    clearTimeout(timer);
    if (isReading) return;
    if (pending === "shared" && Date.now() < restUntil) {
      timer = setTimeout(refresh, restUntil - Date.now());
      return;
    }
    const headers = { "x-everbell-refresh": pending };
    const href = location.href;
    isReading = true;
    pending = "";
    try {
      const answer = await fetch(href, { headers });
      const text = await answer.text();
      restUntil = Date.now() + 1000 * (answer.headers.get("x-everbell-pause") ?? 0);
      // A reload would close a dialog, with what is typed in it.
      if ([401, 404].includes(answer.status)) {
        if (!$("dialog[open]")) location.reload();
      } else if (answer.ok && href === location.href)
        show(new DOMParser().parseFromString(text, "text/html"));
    } catch {
      /* The stream fails too, and says so. */
    }
    isReading = false;
    if (pending) refresh(pending);
  };

  // Lines are drawn in batches, and only the last ones: the cost doesn't grow with the output.
  let waiting = [];
  let skipped = 0;
  let openLine = "";
  let isDue = false;
  let drawing;
  const draw = () => {
    drawing = null;
    const list = $("ol", log);
    const isAtEnd = log.scrollHeight - log.scrollTop - log.clientHeight < 30;
    const excess = list.childElementCount + waiting.length - LINES;
    // Lines that someone is reading stay; drawing continues when they scroll to the end.
    if (!isDue || (excess > 0 && !isAtEnd)) return;
    $("[data-open-line]", list)?.remove();
    const old = [...list.children].slice(0, skipped ? undefined : Math.max(0, excess));
    for (const line of old) line.remove();
    if (old.length + skipped) {
      list.start += old.length + skipped;
      list.previousElementSibling?.remove();
      list.before(
        make("a", { href: $("a[download]").href, textContent: "Download the earlier lines" }),
      );
    }
    list.insertAdjacentHTML("beforeend", waiting.join("") + openLine);
    waiting = [];
    skipped = 0;
    isDue = false;
    if (isAtEnd && !isSelected(list)) log.scrollTop = log.scrollHeight;
  };
  const drawSoon = () => {
    drawing ??= setTimeout(draw, waiting.length > 100 ? 1000 : 50);
  };
  log?.addEventListener("scroll", drawSoon);
  const append = html => {
    const lines = html.match(/<li[^]*?<\/li>/g) ?? [];
    // A new stream sends the open line again. Drawing it would clear a selection in it.
    if (lines.length === 1 && lines[0] === openLine) return;
    openLine = /^<li[^>]* data-open-line/.test(lines.at(-1)) ? lines.pop() : "";
    waiting.push(...lines);
    const dropped = waiting.splice(0, waiting.length - LINES);
    skipped += dropped.length;
    isDue = true;
    drawSoon();
  };

  let stream;
  let position = document.body.dataset.at;
  let lostAt = null;
  let reconnectTimer;
  const connect = () => {
    const url = link("events");
    if (run) url.search = new URLSearchParams({ run, at: position });
    stream = new EventSource(url);
    const on = (name, handle) =>
      stream.addEventListener(name, event => {
        position = event.lastEventId || position;
        handle(JSON.parse(event.data));
      });
    on("changed", jobs => {
      if (!jobs || !follows || jobs.includes(+follows)) refresh();
    });
    on("now", () => refresh("now"));
    on("lines", append);
    on("attempt", () => {
      waiting = [];
      skipped = 0;
      openLine = "";
      log.replaceChildren(make("ol"));
    });
    // Inside an application, each stream ends after a few seconds, so that its server can stop.
    on("reconnect", () => {
      stream.close();
      connect();
      // Something may change between two streams. The stream of a run sends `now` for that.
      if (!run) stream.addEventListener("open", () => refresh());
    });
    stream.onopen = () => {
      if (lostAt) {
        say("");
        refresh("now");
      }
      lostAt = null;
    };
    stream.onerror = () => {
      stream.close();
      if (lostAt) refresh("now"); // finds out whether the session has ended
      lostAt ??= now();
      const since = format({ timeStyle: "short" })?.format(lostAt) ?? "a moment ago";
      say(`Not live since ${since}, trying again`, 0);
      reconnectTimer = setTimeout(connect, 2000);
    };
  };
  // A browser has only six connections for a server, so hidden tabs give theirs up.
  const pause = () => {
    stream?.close();
    clearTimeout(reconnectTimer);
  };
  document.addEventListener("visibilitychange", () => {
    pause();
    if (!document.hidden) {
      connect();
      refresh("now");
    }
  });
  addEventListener("beforeunload", () => {
    stream?.close();
    reconnectTimer = setTimeout(connect, 2000);
  });
  if (!document.hidden) connect();
  askAgain(document);

  window.everbell.refresh = refresh;
})();
