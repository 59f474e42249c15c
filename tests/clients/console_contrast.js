// Measures the contrast of a page's text, as WCAG 2 defines it.

/**
 * Describes each visible text whose contrast is below 4.5:1. It runs in the page, so it can use nothing outside itself.
 * @returns {string[]}
 */
function faintTexts() {
  const CONTRAST_MIN = 4.5;
  const brush = new OffscreenCanvas(1, 1).getContext("2d", { willReadFrequently: true });
  const probe = document.body.appendChild(document.createElement("i"));
  probe.style.color = "Canvas";
  const canvas = getComputedStyle(probe).color;
  probe.remove();

  /** Paints a colour over the ones before, and returns the luminance of the result. */
  function paint(color, opacity = 1) {
    Object.assign(brush, { fillStyle: color, globalAlpha: opacity }).fillRect(0, 0, 1, 1);
    const linear = (byte) => (byte <= 10 ? byte / 255 / 12.92 : ((byte / 255 + 0.055) / 1.055) ** 2.4);
    const [red, green, blue] = [...brush.getImageData(0, 0, 1, 1).data].map(linear);
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
  }

  function contrastOf(element) {
    const styles = [];
    for (let at = element; at; at = at.parentElement) styles.unshift(getComputedStyle(at));
    const circle = element.matches("#nodes .id") ? [getComputedStyle(element.previousElementSibling).fill] : [];
    const behind = [canvas, ...styles.map((style) => style.backgroundColor), ...circle].map((color) => paint(color)).at(-1);
    const opacity = styles.reduce((product, style) => product * style.opacity, 1);
    const text = paint(styles.at(-1)[element instanceof SVGElement ? "fill" : "color"], opacity);
    return (Math.max(text, behind) + 0.05) / (Math.min(text, behind) + 0.05);
  }

  const hasText = (element) => [...element.childNodes].some((node) => node instanceof Text && node.data.trim());
  return [...document.querySelectorAll("body *:not(:disabled)")]
    .filter((element) => hasText(element) && element.checkVisibility())
    .map((element) => [element.textContent, contrastOf(element)])
    .filter(([, contrast]) => contrast < CONTRAST_MIN)
    .map(([text, contrast]) => `${contrast.toFixed(1)}:1 for '${text}'`);
}

module.exports = { faintTexts };
