// The meaning of each server warning, and what to do about it. Commands are wrapped in backticks.

import type { Schemas } from "../api/types";
import { featureTexts } from "../i18n";

export type Warning = Schemas["ServerStatus"]["warnings"][number];

export const warnings = () => featureTexts().admin.warnings;
