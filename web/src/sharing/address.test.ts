import { expect, test } from "vitest";
import { isPrivateNetwork } from "./address";

test.each([
  ["10.0.0.5", "10.example.com"],
  ["172.16.0.1", "172.15.0.1"],
  ["172.31.0.1", "172.32.0.1"],
  ["192.168.1.20", "192.169.1.20"],
  ["100.64.0.1", "100.63.0.1"],
  ["100.127.0.1", "100.128.0.1"],
  ["[fd12:3456::1]", "[2001:db8::1]"],
  ["nas.local", "nas.local.example.com"],
])("%s is on a private network, and %s is not", (inside, outside) => {
  expect(isPrivateNetwork(inside)).toBe(true);
  expect(isPrivateNetwork(outside)).toBe(false);
});
