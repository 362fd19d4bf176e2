import type { Resource } from "solid-js";

/** Returns the most recently loaded value. Unlike reading the resource, this never triggers Suspense. */
export function latestValue<Value>(resource: Resource<Value>): Value | undefined {
  const hasValue = resource.state === "ready" || resource.state === "refreshing";
  return hasValue ? resource.latest : undefined;
}
