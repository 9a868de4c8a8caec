// Explains an override while it is typed, and updates runs until they end.
// Everything else in the admin of the jobs works without JavaScript.
'use strict';

document.addEventListener('DOMContentLoaded', () => {
    const preview = document.getElementById('everbell-preview');
    if (preview) {
        explainWhileTyping(preview);
    }
    updateRuns();
});

function explainWhileTyping(preview) {
    const fields = [...document.querySelectorAll('[name=override_times], [name=override_interval]')];
    let timer = 0;
    let latestRequest = 0;

    async function show() {
        latestRequest += 1;
        const request = latestRequest;
        const query = new URLSearchParams(fields.map(field => [field.name, field.value]));
        const answer = await fetch(`${preview.dataset.url}?${query}`);
        const text = await answer.text();
        // A redirect leads to the login page.
        if (answer.ok && !answer.redirected && request === latestRequest) {
            preview.innerHTML = text;
        }
    }

    for (const field of fields) {
        field.addEventListener('input', () => {
            clearTimeout(timer);
            timer = setTimeout(show, 200);
        });
    }
}

function updateRuns() {
    if (document.querySelector('#everbell-runs [data-active]')) {
        setTimeout(async () => {
            const answer = await fetch(location.href);
            const page = new DOMParser().parseFromString(await answer.text(), 'text/html');
            for (const id of ['everbell-facts', 'everbell-waiting', 'everbell-runs']) {
                replace(document.getElementById(id), page.getElementById(id));
            }
            updateRuns();
        }, 1000);
    }
}

function replace(old, fresh) {
    if (!fresh) {
        return;
    }
    const focusedId = old.contains(document.activeElement) ? document.activeElement.id : '';
    for (const open of old.querySelectorAll('details[open]')) {
        fresh.querySelector(`#${open.id}`)?.setAttribute('open', '');
    }
    old.replaceWith(fresh);
    if (focusedId) {
        document.getElementById(focusedId)?.focus();
    }
}
