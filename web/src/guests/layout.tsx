// The frames that guest pages share.

import { createEffect, type JSX } from "solid-js";
import { handleLinkClick, pageUrl, route } from "../router";
import type { Schemas } from "../api/types";
import { Brand } from "../components/brand";
import { formatSize } from "../format";
import { featureTexts } from "../i18n/features";

const texts = () => featureTexts().guests.link;

export type GuestLink = Schemas["GuestLink"];

/** Returns the secret in the URL of the link or invitation. */
export const token = () => route().segments[1] ?? "";

/** A small card in the middle of the page, for a form or a message. */
export function CardPage(props: { title: string; text: string; children?: JSX.Element }) {
  createEffect(() => (document.title = `${props.title} · Larder`));
  return (
    <main class="standalone-page guest-card">
      <section class="standalone-card">
        <Brand />
        <header>
          <h1>{props.title}</h1>
          <p class="muted">{props.text}</p>
        </header>
        {props.children}
      </section>
    </main>
  );
}

interface WidePageProps {
  title: string;
  text: string;
  breadcrumbs?: JSX.Element;
  buttons?: JSX.Element;
  children: JSX.Element;
}

/** A page that fills the window, for files. */
export function WidePage(props: WidePageProps) {
  createEffect(() => (document.title = `${props.title} · Larder`));
  return (
    <div class="app guest" onClick={handleLinkClick}>
      <header class="row">
        <Brand />
        <a href={pageUrl()}>{texts().logIn}</a>
      </header>
      <main class="main">
        <header class="guest-header">
          <div>
            {props.breadcrumbs}
            <h1>{props.title}</h1>
            <p class="small muted">{props.text}</p>
          </div>
          <div class="row wrap">{props.buttons}</div>
        </header>
        {props.children}
      </main>
    </div>
  );
}

/** Returns a line such as `Anna shares this with you · 14 items · 3 MB · until 21 Jan`. */
export function describeLink(link: GuestLink, size?: number | null, count?: string): string {
  const parts = [
    link.entry ? texts().shares(link.by) : featureTexts().guests.uploads.asks(link.by),
    count,
    size && formatSize(size),
    link.downloads && texts().downloadsLeft(link.downloads),
    link.expires && texts().until(link.expires).replaceAll(" ", "\u00a0"),
  ];
  return parts.filter(Boolean).join(" · ");
}
