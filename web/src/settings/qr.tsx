import encodeQR from "qr";

/** The blank modules around a code that scanners require. See ISO/IEC 18004. */
const QUIET_ZONE = 4;

/** A QR code. It is dark on light in both themes, because some scanners cannot read inverted codes. */
export default function QrCode(props: { text: string; label: string }) {
  const rows = () => encodeQR(props.text, "raw", { border: QUIET_ZONE });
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
