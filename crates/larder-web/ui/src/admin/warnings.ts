// What each warning of the server means, and what to do about it. Commands stand between backticks.

import type { Schemas } from "../api/types";
import { words } from "../words";

export type Warning = Schemas["ServerStatus"]["warnings"][number];

export const warnings = words<Record<Warning, [what: string, advice: string]>>({
  en: {
    replaced: [
      "Another server has continued this drive",
      "Changes here are in no copy. Save the files that you need, and stop this server.",
    ],
    past_view: [
      "This server shows the drive as it was earlier",
      "Changes here go nowhere. Download what you need, and stop this server.",
    ],
    missing_segments: [
      "A part of the drive is missing on the disk",
      "`larder admin scrub` on the server names it. Stop the server, and put it back from a backup.",
    ],
    damaged_files: [
      "Files are damaged",
      "Add them again, or restore an earlier version, and check again. `larder admin scrub` names all.",
    ],
    incomplete_scrub: [
      "The last check could not read or repair everything",
      "Make a backup now, and test the disk. The log of the server says more.",
    ],
    not_stored: [
      "Files in a mount on the server are not stored",
      "Free some space, and they are stored by themselves. `larder doctor` names them.",
    ],
    copy_late: [
      "New changes are not in the copy yet",
      "Until they are, only this disk has them. `larder copy status` on the server says why.",
    ],
    low_space: [
      "The disk is nearly full",
      "Delete for good what is in Deleted files, or give the server a larger disk.",
    ],
    certificate_ends: [
      "The certificate ends soon, and was not renewed",
      "Renew it, or browsers and devices will refuse this server. `larder status` shows the day.",
    ],
    few_open_files: [
      "The server may open too few files",
      "Raise the limit with `ulimit -n 65536` or `LimitNOFILE=65536`, and start it again.",
    ],
  },
  de: {
    replaced: [
      "Ein anderer Server führt dieses Laufwerk weiter",
      "Änderungen hier sind in keiner Kopie. Sichere die Dateien, die du brauchst, und beende diesen Server.",
    ],
    past_view: [
      "Dieser Server zeigt das Laufwerk, wie es früher war",
      "Änderungen hier gehen verloren. Lade herunter, was du brauchst, und beende diesen Server.",
    ],
    missing_segments: [
      "Auf der Festplatte fehlt ein Teil des Laufwerks",
      "`larder admin scrub` auf dem Server nennt ihn. Beende den Server, und hole ihn aus einer Sicherung.",
    ],
    damaged_files: [
      "Dateien sind beschädigt",
      "Ersetze sie, etwa durch eine frühere Version, und prüfe erneut. `larder admin scrub` nennt alle.",
    ],
    incomplete_scrub: [
      "Die letzte Prüfung konnte nicht alles lesen oder reparieren",
      "Mache jetzt eine Sicherung, und teste die Festplatte. Das Protokoll des Servers sagt mehr.",
    ],
    not_stored: [
      "Dateien in einem Ordner auf dem Server sind nicht gespeichert",
      "Schaffe Platz, dann werden sie von selbst gespeichert. `larder doctor` nennt sie.",
    ],
    copy_late: [
      "Neue Änderungen sind noch nicht in der Kopie",
      "Bis dahin liegen sie nur auf dieser Festplatte. `larder copy status` auf dem Server nennt den Grund.",
    ],
    low_space: [
      "Die Festplatte ist fast voll",
      "Lösche endgültig, was unter Gelöschte Dateien liegt, oder gib dem Server eine größere Festplatte.",
    ],
    certificate_ends: [
      "Das Zertifikat endet bald und wurde nicht erneuert",
      "Erneuere es, sonst lehnen Browser und Geräte diesen Server ab. `larder status` zeigt den Tag.",
    ],
    few_open_files: [
      "Der Server darf zu wenige Dateien öffnen",
      "Erhöhe die Grenze mit `ulimit -n 65536` oder `LimitNOFILE=65536`, und starte ihn neu.",
    ],
  },
});
