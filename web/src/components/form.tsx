import { createSignal, type JSX } from "solid-js";
import { Problem } from "../api/client";
import { featureTexts } from "../i18n/features";

const texts = () => featureTexts().components.form;

interface FormProps {
  submitLabel: string;
  isDisabled?: boolean;
  /** Receives a getter for field values by name. Errors it throws are shown above the button. */
  onSubmit: (field: (name: string) => string) => Promise<unknown>;
  children?: JSX.Element;
}

export function Form(props: FormProps) {
  const [errorText, setErrorText] = createSignal<string>();
  const [isBusy, setBusy] = createSignal(false);

  async function submit(event: SubmitEvent) {
    event.preventDefault();
    const form = new FormData(event.target as HTMLFormElement);
    setBusy(true);
    setErrorText(undefined);
    try {
      await props.onSubmit((name) => String(form.get(name) ?? ""));
    } catch (error) {
      const isUnauthorized = error instanceof Problem && error.status === 401;
      setErrorText(isUnauthorized ? texts().wrong : (error as Error).message);
    }
    setBusy(false);
  }

  return (
    <form class="stack" onSubmit={submit}>
      {props.children}
      <p class="danger small" role="alert" hidden={!errorText()}>
        {errorText()}
      </p>
      <div class="row end">
        <button class="btn cta" disabled={isBusy() || props.isDisabled}>
          {props.submitLabel}
        </button>
      </div>
    </form>
  );
}
