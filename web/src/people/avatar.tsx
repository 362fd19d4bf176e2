import { initials } from "./names";
import "../components/card.css";

/** A user's initials, shown next to their name. */
export function Avatar(props: { user: string }) {
  return (
    <span class="avatar compact" aria-hidden="true">
      {initials(props.user)}
    </span>
  );
}
