import "../parts/card.css";

/** The first letters of a user, beside the name. */
export function Face(props: { user: string }) {
  return (
    <span class="me s" aria-hidden="true">
      {props.user.slice(0, 2).toUpperCase()}
    </span>
  );
}
