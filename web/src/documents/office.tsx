// Previews the text and tables of an office document, and says that the layout and the images are missing.

import { For, Show, createSignal, onCleanup, untrack, type JSX } from "solid-js";
import { featureTexts } from "../i18n/features";
import { readOfficeText, type Block, type OfficeText } from "./office-text";
import { openParts } from "./office-zip";
import { Spinner } from "./spinner";
import "./text.css";
import "./office.css";

const texts = () => featureTexts().documents.office;

/** Shows the file at `url`, or `fallback` if it is corrupt, password-protected, too large or has no text. */
export default function Office(props: { url: string; name: string; fallback: JSX.Element }) {
  const [content, setContent] = createSignal<OfficeText | null>();
  const controller = new AbortController();
  onCleanup(() => controller.abort());
  fetch(
    untrack(() => props.url),
    { signal: controller.signal },
  )
    .then(async (response) => {
      const text = await readOfficeText(openParts(await response.arrayBuffer()));
      setContent(text.blocks.length > 0 ? text : null);
    })
    .catch(() => setContent(null));
  return (
    <Show when={content()} keyed fallback={content() === null ? props.fallback : <Spinner />}>
      {({ blocks, isPartial }) => (
        <div class="document">
          <p class="row small muted">{texts().note(isPartial)}</p>
          <article class="office" tabindex="0" aria-label={props.name}>
            <For each={blocks}>{renderBlock}</For>
          </article>
        </div>
      )}
    </Show>
  );
}

function renderBlock(block: Block) {
  if ("text" in block) return <p classList={{ strong: block.isHeading }}>{block.text}</p>;
  return (
    <table>
      <tbody>
        <For each={block.rows}>
          {(cells) => (
            <tr>
              <For each={cells}>{(text) => <td>{text}</td>}</For>
            </tr>
          )}
        </For>
      </tbody>
    </table>
  );
}
