// Where "Open in browser" of a Nextcloud client waits for a login. The server then finds the file by its ID.

import { onMount } from "solid-js";
import { basePath, route } from "../router";

export default function FileLinkPage() {
  onMount(() =>
    location.replace(`${basePath}/index.php/f/${encodeURIComponent(route().segments[1] ?? "0")}`),
  );
  return null;
}
