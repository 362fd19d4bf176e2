// Syntax highlighting. The output is built from elements and text nodes, so file content is never parsed as
// HTML.

import bash from "highlight.js/lib/languages/bash";
import cpp from "highlight.js/lib/languages/cpp";
import css from "highlight.js/lib/languages/css";
import diff from "highlight.js/lib/languages/diff";
import go from "highlight.js/lib/languages/go";
import ini from "highlight.js/lib/languages/ini";
import java from "highlight.js/lib/languages/java";
import json from "highlight.js/lib/languages/json";
import markdown from "highlight.js/lib/languages/markdown";
import python from "highlight.js/lib/languages/python";
import rust from "highlight.js/lib/languages/rust";
import sql from "highlight.js/lib/languages/sql";
import typescript from "highlight.js/lib/languages/typescript";
import xml from "highlight.js/lib/languages/xml";
import yaml from "highlight.js/lib/languages/yaml";
import { createLowlight } from "lowlight";
import type { JSX } from "solid-js";
import "./highlight.css";

/** The longest text that stays highlighted during editing, because every keystroke highlights it again. */
const MAX_LENGTH_WHILE_EDITING = 20_000;

const languages = createLowlight({ bash, cpp, css, diff, go, ini, java, json, markdown, python, rust, sql });
languages.register({ typescript, xml, yaml });
languages.registerAlias({ cpp: "c", typescript: ["javascript", "js", "jsx", "mjs", "cjs"] });

type SyntaxNode = ReturnType<typeof languages.highlight>["children"][number];

/** Renders highlighted code. `language` is a language name or a file name. */
export default function Highlighted(props: { text: string; language: string; isEditing?: boolean }) {
  function highlighted() {
    const language = props.language.split(".").at(-1)!.toLowerCase();
    const isPlain =
      !languages.registered(language) || (props.isEditing && props.text.length > MAX_LENGTH_WHILE_EDITING);
    return isPlain ? props.text : languages.highlight(language, props.text).children.map(renderNode);
  }
  return <code>{highlighted()}</code>;
}

function renderNode(node: SyntaxNode): JSX.Element {
  if (node.type !== "element") return node.type === "text" && node.value;
  return <span class={(node.properties.className as string[])[0]}>{node.children.map(renderNode)}</span>;
}
