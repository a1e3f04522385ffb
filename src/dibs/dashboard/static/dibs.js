// Keeps a page up to date: listens to its events, and applies their changes in place. Without this script the page
// is complete, but static.
"use strict";

(() => {
  const button = document.getElementById("live");
  const word = button.querySelector(".word");
  const gone = document.getElementById("gone");
  const find = document.getElementById("find");
  const main = document.getElementById("main");
  const PRESSED = "dibs-pressed";
  const words = { live: "Live", paused: "Paused", lost: "Offline", wait: "…" };
  const LONGEST_WAIT = 10000;
  let source = null;
  let isPaused = false;
  let wait = 1000;
  let timer = 0;

  function show(state) {
    button.dataset.state = state;
    button.setAttribute("aria-pressed", String(!isPaused));
    button.setAttribute("aria-label", isPaused ? "Updates are paused. Resume updates" : "The page is live. Pause updates");
    if (word.textContent !== words[state]) word.textContent = words[state];
  }

  function say(text) {
    if (text === null || text === undefined) {
      gone.hidden = true;
    } else {
      if (gone.textContent !== text) gone.textContent = text;
      gone.hidden = false;
    }
  }

  function connect() {
    disconnect();
    if (isPaused || document.hidden) return;
    source = new EventSource(location.pathname + withoutSaid(location.search));
    source.addEventListener("news", (event) => {
      wait = 1000;
      const news = JSON.parse(event.data);
      const wasStuck = document.querySelector("[data-live]") !== null && !document.querySelector("main [data-live]");
      say(news.gone);
      show(news.gone === null ? "live" : "lost");
      if (wasStuck && news.gone === null) return location.reload(); // the page was loaded while the broker was gone
      for (const [name, html] of Object.entries(news.regions)) put(name, html);
    });
    // The server keeps no stream open. The data is the number of milliseconds until the next request.
    source.addEventListener("poll", (event) => {
      disconnect();
      timer = setTimeout(connect, Number(event.data));
    });
    source.onerror = async () => {
      // The browser stops retrying after an answer that is not a stream (an expired session, too many viewers).
      disconnect();
      show("lost");
      say("The dashboard can’t be reached. Reconnecting…");
      timer = setTimeout(connect, wait);
      wait = Math.min(wait * 2, LONGEST_WAIT);
      const answer = await fetch(find.form.action, { redirect: "manual" }).catch(() => null);
      if (answer !== null && answer.status === 401) location.reload(); // the session is over: this leads to the login
    };
  }

  function disconnect() {
    clearTimeout(timer);
    if (source) source.close();
    source = null;
  }

  function withoutSaid(search) {
    const fields = new URLSearchParams(search);
    fields.delete("did");
    fields.delete("n");
    fields.delete("others");
    return fields.size ? "?" + fields : "";
  }

  function put(name, html) {
    const region = document.querySelector(`[data-live="${name}"]`);
    if (!region) return;
    const box = document.createElement("template");
    box.innerHTML = html;
    const focused = document.activeElement;
    morph(region, box.content);
    reveal(region);
    weigh();
    // An element loses the focus when its row moves, when it is removed, and when it is disabled.
    if (document.activeElement !== focused || focused.disabled) {
      (focused.isConnected && !focused.disabled ? focused : main).focus({ preventScroll: true });
    }
  }

  // Identifies a button across page loads. "Resume" takes the place of "Pause".
  function buttonKey(one) {
    return `${location.pathname} ${one.value.replace(/^resume/, "pause") || one.textContent}`;
  }

  // A button loads a new page. There the focus returns to that button, or else goes to the result of the action.
  function restoreFocus() {
    const key = sessionStorage.getItem(PRESSED);
    sessionStorage.removeItem(PRESSED);
    const pressed = [...main.querySelectorAll("button:enabled")].find((one) => buttonKey(one) === key);
    (pressed ?? document.getElementById("did"))?.focus();
  }

  // Updates the children of `old` to match `fresh`. It changes only the differences, which preserves the focus,
  // checked boxes, open details, selected text and the scroll position.
  function morph(old, fresh) {
    const keyed = new Map();
    for (const child of old.children) if (child.dataset.key !== undefined) keyed.set(child.dataset.key, child);
    let at = old.firstChild;
    for (const wanted of [...fresh.childNodes]) {
      const key = wanted.nodeType === 1 ? wanted.dataset.key : undefined;
      let have = key === undefined ? at : keyed.get(key);
      if (key === undefined) while (have && have.nodeType === 1 && have.dataset.key !== undefined) have = have.nextSibling;
      if (have && isLike(have, wanted)) {
        if (have !== at) old.insertBefore(have, at);
        else at = at.nextSibling;
        patch(have, wanted);
      } else {
        old.insertBefore(wanted, at);
      }
    }
    while (at) {
      const next = at.nextSibling;
      at.remove();
      at = next;
    }
  }

  function isLike(left, right) {
    return left.nodeType === right.nodeType && left.nodeName === right.nodeName &&
      (left.nodeType !== 1 || left.dataset.key === right.dataset.key);
  }

  function patch(have, wanted) {
    if (have.nodeType !== 1) {
      if (have.nodeValue !== wanted.nodeValue) have.nodeValue = wanted.nodeValue;
      return;
    }
    if (have.isEqualNode(wanted)) return;
    const isOpen = have.nodeName === "DETAILS" && have.open;
    // By name: reading `attributes` creates a node for each attribute, which lives as long as its element.
    for (const name of have.getAttributeNames()) {
      if (!wanted.hasAttribute(name) && !(name === "open" && isOpen) && name !== "hidden") have.removeAttribute(name);
    }
    for (const name of wanted.getAttributeNames()) {
      const value = wanted.getAttribute(name);
      if (have.getAttribute(name) !== value && name !== "hidden") have.setAttribute(name, value);
    }
    morph(have, wanted);
  }

  // Controls that need this script are hidden until it runs.
  function reveal(root) {
    for (const all of root.querySelectorAll("[data-ticks][hidden]")) all.hidden = false;
  }

  // A button that needs something on the page is disabled without it.
  function weigh() {
    for (const one of document.querySelectorAll("[data-needs]")) one.disabled = !document.querySelector(one.dataset.needs);
  }

  document.addEventListener("change", (event) => {
    const name = event.target.dataset ? event.target.dataset.ticks : undefined;
    for (const box of document.querySelectorAll(`input[name="${name}"]`)) box.checked = event.target.checked;
    weigh();
  });

  main.addEventListener("submit", (event) => {
    if (event.submitter) sessionStorage.setItem(PRESSED, buttonKey(event.submitter));
  });

  document.addEventListener("keydown", (event) => {
    const isTyping = /^(INPUT|SELECT|TEXTAREA)$/.test(document.activeElement.nodeName);
    if (event.key === "/" && !isTyping && !event.ctrlKey && !event.metaKey && !event.altKey) {
      event.preventDefault();
      find.focus();
    }
  });

  button.addEventListener("click", () => {
    isPaused = !isPaused;
    show(isPaused ? "paused" : "wait");
    if (isPaused) disconnect();
    else connect();
  });

  // A hidden page needs no updates, and a browser allows only a few connections.
  document.addEventListener("visibilitychange", () => (document.hidden ? disconnect() : connect()));
  addEventListener("pagehide", disconnect);
  addEventListener("pageshow", (event) => event.persisted && connect());

  // The server shows and reads times in this zone, from the first update on.
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  document.cookie = `dibs-zone=${zone}; path=${new URL(".", find.form.action).pathname}; max-age=31536000; samesite=lax`;

  button.hidden = false;
  show("wait");
  reveal(document);
  weigh();
  connect();
  restoreFocus();
})();
