(() => {
  for (const copy of document.querySelectorAll("[data-tool=copy]")) copy.addEventListener("click", () => {
    const command = copy.closest(".command").querySelector("code");
    // Pages that are opened from a file may have no clipboard.
    const select = () => { getSelection().selectAllChildren(command); copy.textContent = "selected"; };
    if (!navigator.clipboard) return select();
    navigator.clipboard.writeText(command.textContent).then(() => { copy.textContent = "copied"; }, select);
  });

  const scroller = document.querySelector(".lane-scroller");
  const picture = document.querySelector(".lane-picture");
  const words = [...picture.querySelectorAll(".words")].map((text) => ({ text, x: +text.getAttribute("x"), room: +text.dataset.room, needs: 6.4 * text.textContent.length + 6 }));
  const ticks = [...picture.querySelectorAll(".tick")];
  let zoom = 1;
  // The picture is stretched, but text keeps its size. It is shown only where it fits.
  const fit = () => {
    const pixels = scroller.clientWidth * zoom / 1000;
    picture.style.setProperty("--unstretch", 1 / pixels);
    const left = scroller.scrollLeft / pixels;
    for (const { text, x, room, needs } of words) {
      const from = Math.max(x, Math.min(left, x + room));
      text.toggleAttribute("hidden", (x + room - from) * pixels < needs);
      text.setAttribute("x", from + 4 / pixels);
    }
    let free = 0;
    for (const tick of ticks) {
      tick.setAttribute("x", +tick.dataset.x + 3 / pixels);
      const isHidden = (1000 - tick.dataset.x) * pixels < 45 || tick.dataset.x * pixels < free;
      tick.toggleAttribute("hidden", isHidden);
      if (!isHidden) free = tick.dataset.x * pixels + 40;
    }
  };
  const go = (wanted, middle) => {
    const center = middle ?? (scroller.scrollLeft + scroller.clientWidth / 2) / (scroller.clientWidth * zoom) * 1000;
    zoom = Math.min(64, Math.max(1, wanted));
    picture.style.setProperty("--zoom", zoom);
    scroller.scrollLeft = center / 1000 * scroller.clientWidth * zoom - scroller.clientWidth / 2;
    fit();
  };
  const steps = { in: () => go(zoom * 2), out: () => go(zoom / 2), all: () => go(1) };
  for (const button of document.querySelectorAll("[data-zoom]")) button.addEventListener("click", steps[button.dataset.zoom]);
  for (const button of document.querySelectorAll("[data-mark]")) button.addEventListener("click", () => go(Math.max(zoom, 16), +button.dataset.mark));
  scroller.addEventListener("scroll", () => requestAnimationFrame(fit));
  addEventListener("resize", fit);
  fit();
})();
