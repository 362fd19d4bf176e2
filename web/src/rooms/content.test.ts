import { expect, test } from "vitest";
import { readContent } from "./content";
import { useFakeEnvironment } from "./fixtures";

useFakeEnvironment();

async function read(texts: Record<string, string>, lastModified = 1) {
  const files = Object.entries(texts).map(([path, text]) =>
    Object.assign(new File([text], path.split("/").at(-1)!, { lastModified }), { webkitRelativePath: path }),
  );
  return (await readContent({ files, entries: [], handles: [] }))!;
}

test("a single file has no file list", async () => {
  expect(await read({ "a.txt": "abc" })).toMatchObject({ name: "a.txt", size: 3, files: [] });
});

test("a folder lists its files in sorted order, relative to itself", async () => {
  const content = await read({ "trip/b": "de", "trip/a": "abc" });
  expect(content).toMatchObject({ name: "trip", size: 5, files: [{ path: "a" }, { path: "b" }] });
});

test("every slice matches the concatenated files", async () => {
  const content = await read({ a: "abc", b: "", c: "d", d: "efg" });
  for (let start = 0; start <= 7; start++) {
    for (let end = start; end <= 8; end++) {
      expect(await content.slice(start, end).text()).toBe("abcdefg".slice(start, end));
    }
  }
});

test("the identity ignores the order of selection, but not the modification time", async () => {
  const { identity } = await read({ a: "1", b: "2" });
  expect((await read({ b: "2", a: "1" })).identity).toEqual(identity);
  expect((await read({ a: "1", b: "2" }, 2)).identity).not.toEqual(identity);
});
