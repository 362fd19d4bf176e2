// Derives the request and response types of each endpoint from the OpenAPI `paths`.

import type { paths } from "./schema";

export type Method = "get" | "post" | "put" | "patch" | "delete";

/** The path templates that support a method. */
export type Path<M extends Method> = {
  [P in keyof paths]: paths[P][M] extends undefined ? never : P;
}[keyof paths];

type Operation<M extends Method, P extends keyof paths> = NonNullable<paths[P][M]>;
type Parameters<M extends Method, P extends keyof paths> = Operation<M, P>["parameters"];
type Json<Message> = Message extends { content: { "application/json": infer Body } } ? Body : undefined;

/** The document describes a boolean query parameter as the strings `""`, `"true"` and `"false"`. */
type WithBooleans<Q> = { [K in keyof Q]: NonNullable<Q[K]> extends "" | "true" | "false" ? boolean : Q[K] };

export type Params<M extends Method, P extends keyof paths> = Parameters<M, P>["path"];
export type Query<M extends Method, P extends keyof paths> = WithBooleans<Parameters<M, P>["query"]>;
export type Body<M extends Method, P extends keyof paths> = Json<Operation<M, P>["requestBody"]>;

type Responses<M extends Method, P extends keyof paths> = Operation<M, P>["responses"];
type Statuses<R> = Extract<keyof R, 200 | 201 | 204>;

/**
 * The body of a successful response. If an endpoint has a 202 in addition to another success status, the 202
 * describes a job. The client waits for the job, and returns its result instead.
 */
export type Result<M extends Method, P extends keyof paths, R = Responses<M, P>> = Json<
  R[[Statuses<R>] extends [never] ? Extract<keyof R, 202> : Statuses<R>]
>;

/** The options that every request accepts. */
export interface CommonOptions {
  headers?: Record<string, string>;
  signal?: AbortSignal;
  credentials?: RequestCredentials;
  /** Throws on a 401 instead of prompting for a login. For requests that carry their own credentials. */
  skipLoginPrompt?: boolean;
}

/** Rejects unknown keys, which TypeScript otherwise reports only in inline object literals. */
type Exact<Given, Allowed> = Given & Record<Exclude<keyof Given, keyof NonNullable<Allowed>>, never>;

/** A request option that is optional only if the endpoint does not require it. */
type Option<Name extends string, Given, Allowed> = undefined extends Allowed
  ? { [K in Name]?: Exact<Given, Allowed> }
  : { [K in Name]: Exact<Given, Allowed> };

type Options<M extends Method, P extends keyof paths, Q, B> = CommonOptions &
  (undefined extends Params<M, P> ? { params?: never } : { params: Params<M, P> }) &
  Option<"query", Q, Query<M, P>> &
  Option<"body", B, Body<M, P>>;

/** Sends a request with the method `M`. The options can be omitted if none is required. */
export type Requester<M extends Method> = <P extends Path<M>, Q extends Query<M, P>, B extends Body<M, P>>(
  path: P,
  ...options: undefined extends Params<M, P> & Query<M, P> & Body<M, P>
    ? [options?: Options<M, P, Q, B>]
    : [options: Options<M, P, Q, B>]
) => Promise<Result<M, P>>;
