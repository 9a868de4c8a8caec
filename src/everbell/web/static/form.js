// The preview beside a job's form follows what is typed.
(() => {
  const { $ } = window.everbell;
  const form = $("[data-preview]");
  if (!form) return;
  const FIELDS = ["csrf", "when", "times", "day", "every", "cron", "once", "timezone", "gap", "twice", "exclude"];
  let wait, asked = 0;
  const show = async () => {
    const body = new URLSearchParams([...new FormData(form)].filter(([name]) => FIELDS.includes(name)));
    const number = ++asked, answer = await fetch(form.dataset.preview, { method: "POST", body }).catch(() => null);
    const html = answer?.ok && !answer.redirected && await answer.text();
    if (html && number === asked) $("[data-previewed]").innerHTML = html;
  };
  form.addEventListener("input", event => {
    // The summary of a folded setting shows what was saved, so it is outdated now.
    const summary = event.target.closest("details")?.querySelector("summary span");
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
