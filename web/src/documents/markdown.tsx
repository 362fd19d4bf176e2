// Renders Markdown by building elements from its tokens. File content is never parsed as HTML, so tags appear
// as text. Images load only from the drive, so that no other host learns who reads a file.

import { For } from "solid-js";
import { Lexer, type MarkedToken, type Token, type Tokens } from "marked";
import type { JSX } from "solid-js";
import { Dynamic } from "solid-js/web";
import { handleLinkClick, folderUrl } from "../router";
import { contentUrl } from "../api/client";
import type { FolderParams } from "../files/folder";
import { nameOf, parentOf } from "../files/paths";
import { findProject } from "../layout/projects";
import Highlighted from "./highlight";
import "./markdown.css";

export default function Markdown(props: { text: string; folder: FolderParams; name: string }) {
  function content() {
    try {
      return render(Lexer.lex(props.text), props.folder);
    } catch {
      // The document is nested too deeply.
      return <pre>{props.text}</pre>;
    }
  }
  return (
    <article class="markdown" tabindex="0" aria-label={props.name} onClick={onClick}>
      {content()}
    </article>
  );
}

/**
 * Follows a link. Headings have no IDs, because a document must not be able to add element IDs to the app's
 * page.
 */
function onClick(event: MouseEvent & { currentTarget: Element }) {
  const target = (event.target as Element).closest("a")?.getAttribute("href");
  if (!target?.startsWith("#")) return handleLinkClick(event);
  event.preventDefault();
  const slug = (text: string) => text.toLowerCase().replace(/[^\p{L}\p{N}]/gu, "");
  const headings = [...event.currentTarget.querySelectorAll("h1, h2, h3, h4, h5, h6")];
  headings.find((heading) => slug(heading.textContent!) === slug(safeDecode(target)))?.scrollIntoView();
}

function render(tokens: Token[], folder: FolderParams): JSX.Element {
  return (tokens as MarkedToken[]).map((token) => {
    const inner = "tokens" in token && token.tokens && render(token.tokens, folder);
    switch (token.type) {
      case "heading":
        return <Dynamic component={`h${token.depth}`}>{inner}</Dynamic>;
      case "paragraph":
        return <p>{inner}</p>;
      case "blockquote":
      case "strong":
      case "em":
      case "del":
      case "br":
      case "hr":
        return <Dynamic component={token.type}>{inner}</Dynamic>;
      case "list":
        return (
          <Dynamic component={token.ordered ? "ol" : "ul"} start={token.ordered ? token.start : undefined}>
            {render(token.items, folder)}
          </Dynamic>
        );
      case "list_item":
        return <li>{inner}</li>;
      case "checkbox":
        return token.checked ? "☑ " : "☐ ";
      case "table":
        return table(token, folder);
      case "code":
        return (
          <pre>
            <Highlighted text={token.text} language={token.lang?.split(" ")[0] ?? ""} />
          </pre>
        );
      case "codespan":
        return <code>{token.text}</code>;
      case "link":
        return link(token.href, inner, folder);
      case "image":
        return image(token, folder);
      case "html":
        return html(token);
      case "text":
        return inner || decodeEntities(token.text);
      case "escape":
        return token.text;
    }
  });
}

function table({ header, rows }: Tokens.Table, folder: FolderParams) {
  const row = (cells: Tokens.TableCell[]) => (
    <tr>
      <For each={cells}>
        {(cell) => (
          <Dynamic component={cell.header ? "th" : "td"} style={{ "text-align": cell.align ?? "start" }}>
            {render(cell.tokens, folder)}
          </Dynamic>
        )}
      </For>
    </tr>
  );
  return (
    <table>
      <thead>{row(header)}</thead>
      <tbody>{rows.map(row)}</tbody>
    </table>
  );
}

function link(target: string, inner: JSX.Element, folder: FolderParams): JSX.Element {
  if (/^(https?|mailto):/i.test(target)) {
    return (
      <a href={target} target="_blank" rel="noopener noreferrer">
        {inner}
      </a>
    );
  }
  if (target.startsWith("#")) return <a href={target}>{inner}</a>;
  const path = resolvePath(target, folder);
  if (path === undefined) return inner;
  const project = findProject(folder.project)?.name ?? folder.project;
  // Only the server knows whether the path is a file or a folder, so guess: a name with an extension is
  // usually a file.
  const isFile = nameOf(path).includes(".");
  const file = `${folderUrl(project, parentOf(path))}?open=${encodeURIComponent(nameOf(path))}`;
  return <a href={isFile ? file : folderUrl(project, path)}>{inner}</a>;
}

/** Renders an image from the drive. An external image becomes a link. */
function image({ href, text }: Tokens.Image, folder: FolderParams) {
  const path = resolvePath(href, folder);
  if (path === undefined) return link(href, text || href, folder);
  return <img src={contentUrl(folder.project, path, { at: folder.at })} alt={text} loading="lazy" />;
}

function html(token: Tokens.HTML | Tokens.Tag) {
  const { text, block } = token;
  if (/^<br\s*\/?>$/i.test(text)) return <br />;
  if (/^<!--(?:(?!-->)[^])*-->\s*$/.test(text)) return undefined;
  return block ? <pre class="muted">{text}</pre> : text;
}

/** Resolves a link target to a path in the project, or `undefined` if the target is external. */
function resolvePath(target: string, folder: FolderParams): string | undefined {
  if (/^([a-z][\w+.-]*:|\/\/)/i.test(target)) return undefined;
  const names = target.startsWith("/") ? [] : folder.path.split("/").filter(Boolean);
  // Decode first, so that no encoded `..` segment survives.
  for (const name of safeDecode(target.split(/[?#]/)[0]!).split("/")) {
    if (name === "..") names.pop();
    else if (name && name !== ".") names.push(name);
  }
  return names.join("/");
}

function safeDecode(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** Decodes character references such as `&amp;`. The HTML parser sees only the references. */
function decodeEntities(text: string): string {
  const parse = (name: string) => new DOMParser().parseFromString(name, "text/html").body.textContent!;
  return text.replace(/&#?\w+;/g, parse);
}
