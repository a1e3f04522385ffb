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
  const CONTROLS = "a, button, input, select, summary, label, pre";
  // The changes inside such an element are made together, so that it never mixes two moments.
  const UNITS = "td, th, p, li, h1, h2, dl > div, figure, svg";
  // Milliseconds after which a change that was held back is tried again. The pointer may only be crossing a gap.
  const SETTLE = 400;
  // The newest HTML of each region that does not show all of it yet.
  const pending = new Map();
  const held = Object.assign(document.createElement("p"), { id: "held", className: "held" });
  let isLifted = false;
  let settling = 0;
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
      for (const [name, html] of Object.entries(news.regions)) pending.set(name, html);
      update();
    });
    // The server ends this response. The data is the number of milliseconds until the next request.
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
    for (const name of ["did", "n", "others", "again"]) fields.delete(name);
    return fields.size ? "?" + fields : "";
  }

  // Shows the pending regions, except for changes that would move or remove what the user is at.
  function update() {
    const focused = document.activeElement;
    // A touch screen keeps its last hover after the finger has left.
    const pointed = isLifted ? null : [...document.querySelectorAll(":hover")].pop();
    const anchors = [pointed?.closest(`${CONTROLS}, tr, li, .panel`), document.querySelector(":focus-visible")]
      .filter((one) => one?.isConnected);
    const kept = [...anchors, ...main.querySelectorAll("td input:checked")];
    const isStill = watchPlaces(anchors);
    for (const [name, html] of pending) {
      const region = document.querySelector(`[data-live="${name}"]`);
      const box = document.createElement("template");
      box.innerHTML = html;
      reveal(box.content);
      const units = [];
      if (region) planChildren(region, box.content, units, null);
      const needed = units.filter((unit) => unit.length);
      const removesKept = (change) => change.removed?.some((node) => kept.some((one) => node.contains(one)));
      const allowed = needed.filter((unit) => !unit.some(removesKept));
      if (applyIf(isStill, allowed) && allowed.length === needed.length) pending.delete(name);
      for (const node of needed.flat().flatMap((change) => change.removed ?? [])) node.classList?.add("stale");
    }
    const text = pending.size ? "Some updates wait, so that nothing moves under your pointer, focus or selection." : "";
    if (held.textContent !== text) held.textContent = text;
    weigh();
    // An element loses the focus when it is removed, and when it is disabled.
    if (document.activeElement !== focused || focused.disabled) {
      (focused.isConnected && !focused.disabled ? focused : main).focus({ preventScroll: true });
    }
  }

  function updateSoon() {
    clearTimeout(settling);
    if (pending.size) settling = setTimeout(() => isPaused || update(), SETTLE);
  }

  // Returns a function that tells whether these elements are still where they are now.
  function watchPlaces(anchors) {
    const places = anchors.map((one) => one.getBoundingClientRect());
    return () => anchors.every((one, index) => {
      const { left, top } = one.getBoundingClientRect();
      return Math.abs(left - places[index].left) < 0.5 && Math.abs(top - places[index].top) < 0.5;
    });
  }

  // Makes as many units of changes as possible, and tells whether those were all. The browser paints no failed try.
  function applyIf(isStill, units) {
    const changes = units.flat();
    const place = [scrollX, scrollY];
    for (const change of changes) change.set(change.to);
    if (isStill()) return true;
    for (const change of changes.reverse()) change.set(change.from);
    if (scrollY !== place[1]) scrollTo(...place);
    if (units.length < 2) return false;
    const half = units.length >> 1;
    return [units.slice(0, half), units.slice(half)].map((part) => applyIf(isStill, part)).every(Boolean);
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

  // Adds the changes that make the children of `old` match `fresh`. They cover only the differences, which preserves
  // the focus, checked boxes, open details, selected text and the scroll position.
  function planChildren(old, fresh, units, unit) {
    const from = [...old.childNodes];
    const unused = new Map();
    for (const node of from) {
      const key = identify(node);
      if (!unused.has(key)) unused.set(key, []);
      unused.get(key).push(node);
    }
    const own = unit ?? units[units.push([]) - 1];
    const to = [...fresh.childNodes].map((wanted) => {
      const have = unused.get(identify(wanted))?.shift();
      if (!have || have.isEqualNode(wanted)) return have ?? wanted;
      if (have.nodeType === 1) planElement(have, wanted, units, unit);
      else own.push({ set: (text) => (have.nodeValue = text), from: have.nodeValue, to: wanted.nodeValue });
      return have;
    });
    if (from.length !== to.length || from.some((node, index) => node !== to[index])) {
      own.push({ set: (nodes) => arrange(old, nodes), from, to, removed: [...unused.values()].flat() });
    }
  }

  function planElement(have, wanted, units, unit) {
    const own = unit ?? units[units.push([]) - 1];
    // By name: reading `attributes` creates a node for each attribute, which lives as long as its element.
    for (const name of new Set([...have.getAttributeNames(), ...wanted.getAttributeNames()])) {
      const [from, to] = [have.getAttribute(name), wanted.getAttribute(name)];
      const set = (value) => (value === null ? have.removeAttribute(name) : have.setAttribute(name, value));
      const isLocal = to === null && ["open", "style"].includes(name); // set by the user or by a browser extension
      if (from !== to && !isLocal) own.push({ set, from, to });
    }
    planChildren(have, wanted, units, unit ?? (have.matches(UNITS) ? own : null));
  }

  // Nodes with the same identity stand for the same thing. So a button never gets another meaning in place.
  function identify(node) {
    if (node.nodeType !== 1) return node.nodeName;
    const heading = node.matches("tr, dl > div") ? node.querySelector("th, dt")?.textContent : null;
    const name = node.dataset.key ?? node.getAttribute("aria-labelledby") ?? heading;
    return [node.nodeName, name, node.getAttribute("href"), node.getAttribute("value"), node.tHead?.rows[0].cells.length].join("\n");
  }

  // Gives a parent these children. The one with the focus is never taken out, or it would lose the focus.
  function arrange(parent, nodes) {
    const wanted = new Set(nodes);
    for (const node of [...parent.childNodes]) if (!wanted.has(node)) node.remove();
    let at = parent.firstChild;
    for (const node of nodes) {
      if (node === at || node.contains(document.activeElement)) at = node.nextSibling;
      else parent.insertBefore(node, at);
    }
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
    updateSoon();
  });

  for (const type of ["pointerover", "pointerout"]) {
    document.addEventListener(type, (event) => {
      isLifted = type === "pointerout" && event.pointerType !== "mouse";
      updateSoon();
    });
  }
  document.addEventListener("focusout", updateSoon);

  function isEdited(field) {
    if (!field.options) return field.matches("input") && field.value !== field.defaultValue;
    return field.selectedIndex !== Math.max([...field.options].findIndex((one) => one.defaultSelected), 0);
  }

  main.addEventListener("submit", (event) => {
    // A button for all jobs knows only the filter of the list. If the fields show another, that list comes first.
    const filters = main.querySelector("form.filters");
    if (event.submitter?.matches(".bulk :not([data-needs])") && [...(filters?.elements ?? [])].some(isEdited)) {
      event.preventDefault();
      filters.requestSubmit();
    }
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

  // A list that came as the answer to a form takes its own address, so that it can be updated and reloaded.
  const address = main.querySelector("[data-address]")?.dataset.address;
  if (address) history.replaceState(null, "", address);

  held.setAttribute("role", "status");
  main.after(held);
  button.hidden = false;
  show("wait");
  reveal(document);
  weigh();
  connect();
  restoreFocus();
})();
