// Opens the explanation of a term on hover and focus. The delay lets the pointer move onto the explanation.
const DELAY_MS = 200;
let timer;
const shown = () => document.querySelector('.definition:popover-open');
function show(term) {
  shown()?.hidePopover();
  if (term?.isConnected) term.popoverTargetElement.showPopover({ source: term });
}
addEventListener('pointerover', ({ target, pointerType }) => {
  clearTimeout(timer);
  if (pointerType === 'touch' || target.closest('.definition')) return;
  const term = target.closest('.explained');
  if (term || (shown() && !document.querySelector('.explained:focus-visible'))) timer = setTimeout(show, DELAY_MS, term);
});
addEventListener('focusin', ({ target }) => {
  clearTimeout(timer);
  show(target.closest('.explained'));
});
