import encodeQR from "qr";

/** Free squares around a code, which readers need. Source: ISO/IEC 18004. */
const margin = 4;

/** Returns true for an address that a phone cannot use, because it means the machine that uses it. */
export function isThisMachine(address: string): boolean {
  return /^(127\.[\d.]+|0\.0\.0\.0|\[::1\]|(.+\.)?localhost)$/.test(new URL(address).hostname);
}

/** A QR code: dark on light in both schemes, since not all readers know the opposite. */
export default function QrCode(props: { text: string; label: string }) {
  const rows = () => encodeQR(props.text, "raw", { border: margin });
  const shape = () =>
    rows()
      .flatMap((row, y) => row.map((isDark, x) => (isDark ? `M${x} ${y}h1v1h-1z` : "")))
      .join("");
  return (
    <svg class="qr" viewBox={`0 0 ${rows().length} ${rows().length}`} role="img" aria-label={props.label}>
      <path d={shape()} />
    </svg>
  );
}
