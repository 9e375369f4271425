// All visible texts whose contrast with their background is below 4.5, the limit of WCAG AA.
(() => {
  const channels = (colour) => colour.match(/[\d.]+/g).map(Number);
  const luminance = (colour) => {
    const [red, green, blue] = channels(colour).map((it) => {
      const share = it / 255;
      return share <= 0.04045 ? share / 12.92 : ((share + 0.055) / 1.055) ** 2.4;
    });
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
  };
  const background = (element) => {
    const colour = getComputedStyle(element).backgroundColor;
    return channels(colour)[3] === 0 ? background(element.parentElement) : colour;
  };
  return [...document.querySelectorAll('body *')]
    .filter((it) => it.checkVisibility() && [...it.childNodes].some((node) => node.nodeType === 3 && node.data.trim()))
    .map((it) => {
      const [dark, light] = [getComputedStyle(it).color, background(it)].map(luminance).sort((a, b) => a - b);
      return [it.textContent, (light + 0.05) / (dark + 0.05)];
    })
    .filter(([, contrast]) => !(contrast >= 4.5));
})()
