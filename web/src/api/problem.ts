// Explains failed requests in the user's language, based on the server's error codes.

import { coreTexts } from "../i18n";
import type { ProblemParams, Schemas } from "./types";

type Code = Schemas["ErrorCode"];

/** These codes have many causes, which only the server's own text tells apart. */
const VAGUE_CODES = ["invalid", "denied"];

/** Why a request failed. Branch on `code`. `message` tells the user what happened and what to do next. */
export class Problem extends Error {
  /** Set if the server is busy, for example with indexing, and has said when to ask again. */
  retryAfterMs?: number;

  constructor(
    /** The HTTP status, or 0 if the server is unreachable. */
    readonly status: number,
    readonly code: Code,
    message: string,
    /** The server's own description, in English. */
    readonly detail?: string,
    /** Identifies the request in the server's log. */
    readonly requestId?: string,
    readonly params: ProblemParams = {},
  ) {
    super(message);
  }

  /** Creates a problem from an error response. The body is empty if the response came from a proxy. */
  static from(
    status: number,
    body: { code?: string; detail?: string; params?: ProblemParams } = {},
    requestId?: string,
  ): Problem {
    const { code = codeForStatus(status), detail, params = {} } = body;
    // Translate on first use, because the session request can fail before the texts have loaded.
    return Object.defineProperty(
      new Problem(status, code as Code, "", detail, requestId, params),
      "message",
      {
        configurable: true,
        set(value: string) {
          Object.defineProperty(this, "message", { value, writable: true });
        },
        get() {
          const { codes, offline, other } = coreTexts().problems;
          const text = status === 0 ? offline : codes[code as keyof typeof codes];
          const message = typeof text === "function" ? text(params) : (text ?? other);
          return detail && (!text || VAGUE_CODES.includes(code)) ? `${message} (${detail})` : message;
        },
      },
    );
  }
}

/**
 * Returns true if the server is unreachable, busy or restarting. Cloudflare reports that with statuses of its
 * own, from 520 to 530, such as 524 for a request that got no response within its time limit.
 */
export function isUnavailable(status: number): boolean {
  return [0, 502, 503, 504].includes(status) || (status >= 520 && status <= 530);
}

function codeForStatus(status: number): Code {
  if (status === 413) return "too-large";
  return isUnavailable(status) ? "unavailable" : "internal";
}
