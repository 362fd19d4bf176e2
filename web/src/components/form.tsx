import { createSignal, type JSX } from "solid-js";
import { Problem } from "../api/call";
import { words } from "../words";

const texts = words({
  en: { wrong: "The password or the code is wrong." },
  de: { wrong: "Das Passwort oder der Code ist falsch." },
});

interface FormProps {
  /** What its button says. */
  button: string;
  isDisabled?: boolean;
  /** Gets the fields by their names. What it throws stands above the button. */
  onSend: (field: (name: string) => string) => Promise<unknown>;
  children?: JSX.Element;
}

export function Form(props: FormProps) {
  const [why, setWhy] = createSignal<string>();
  const [isBusy, setBusy] = createSignal(false);

  async function send(event: SubmitEvent) {
    event.preventDefault();
    const form = new FormData(event.target as HTMLFormElement);
    setBusy(true);
    setWhy(undefined);
    try {
      await props.onSend((name) => String(form.get(name) ?? ""));
    } catch (error) {
      const isRefused = error instanceof Problem && error.status === 401;
      setWhy(isRefused ? texts().wrong : (error as Error).message);
    }
    setBusy(false);
  }

  return (
    <form class="stack" onSubmit={send}>
      {props.children}
      <p class="bad small" role="alert" hidden={!why()}>
        {why()}
      </p>
      <div class="row end">
        <button class="btn cta" disabled={isBusy() || props.isDisabled}>
          {props.button}
        </button>
      </div>
    </form>
  );
}
