// Words for the marks of a strip under the pointer, and stepping through a job's slots.
(() => {
  const { $, $$, make, now, format, refresh } = window.everbell;
  const TIME_PARTS = {
    weekday: "short",
    day: "numeric",
    month: "short",
    hour: "2-digit",
    minute: "2-digit",
  };
  const tip = make("div", { className: "tip", hidden: true });
  tip.setAttribute("aria-hidden", "true");
  document.body.append(tip);
  const show = (text, x, y) => {
    tip.hidden = !text;
    if (!text) return;
    tip.textContent = text;
    const room = innerWidth - tip.offsetWidth - 8;
    tip.style.left = `${Math.max(8, Math.min(x - tip.offsetWidth / 2, room))}px`;
    const above = y - tip.offsetHeight - 8;
    tip.style.top = `${above < 0 ? y + 30 : above}px`;
  };

  // Marks that are fine have no words in the page: their place on the axis gives their time.
  const around = (strip, x) => {
    const lengthMs = Number(strip.closest("[data-window]")?.dataset.window);
    const box = strip.getBoundingClientRect();
    const when = format(TIME_PARTS);
    if (!lengthMs || !when) return "";
    const fromNow = (x - box.left) / box.width - 0.75; // now is at three quarters of the axis
    return when.format(now() + fromNow * lengthMs);
  };
  document.addEventListener("pointermove", event => {
    const strip = event.target.closest?.(".strip");
    const mark = strip && event.target.closest("a");
    const title = mark && $("title", mark);
    if (title) {
      mark.dataset.words = title.textContent;
      title.remove(); // the browser would show it too
    }
    let words = mark && (mark.dataset.words ?? mark.getAttribute("aria-label"));
    if (!words && strip) words = around(strip, event.clientX);
    show(words, event.clientX, strip?.getBoundingClientRect().top);
  });

  // A job's strip is one stop for Tab. Arrows step through the slots, and the answer below changes.
  const large = $(".large");
  const pick = mark => {
    mark.focus();
    history.replaceState(null, "", mark.getAttribute("href").split("#")[0]);
    refresh("now");
  };
  large?.addEventListener("click", event => {
    const mark = event.target.closest("a");
    if (mark) {
      event.preventDefault();
      pick(mark);
    }
  });
  large?.addEventListener("keydown", event => {
    const step = { ArrowLeft: -1, ArrowRight: 1, Home: -999, End: 999 }[event.key];
    const slots = $$("a", large);
    if (!step) return;
    event.preventDefault();
    const index = slots.indexOf(event.target.closest("a")) + step;
    pick(slots[Math.max(0, Math.min(slots.length - 1, index))]);
  });
})();
