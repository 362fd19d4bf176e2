export function Brand() {
  return (
    <span class="brand">
      <svg viewBox="0 0 28 28" aria-hidden="true">
        <path d="M8 3h12a1 1 0 0 1 1 1v3H7V4a1 1 0 0 1 1-1z" fill="currentColor" />
        <path class="brand-ring" d="M6.500 8.500h15" />
        <path
          class="brand-jar"
          d="M7 11c-1.8 1-2.5 2.2-2.5 4.5V22a3 3 0 0 0 3 3h13a3 3 0 0 0 3-3v-6.5c0-2.3-.7-3.5-2.5-4.5z"
        />
        <path class="brand-label" d="M9 18.500h10M9 21.500h6" />
      </svg>
      Larder
    </span>
  );
}
