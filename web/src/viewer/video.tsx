// Plays a video, or shows a fallback if the browser does not support its format.

import { Show, createSignal, type JSX } from "solid-js";
import type { Entry } from "../api/types";

/** How long a video may play without a picture before the fallback replaces it. */
const PICTURE_GRACE_SECONDS = 0.5;

export function VideoView(props: { file: Entry; url: string; poster: string; fallback: JSX.Element }) {
  const [isUnsupported, setUnsupported] = createSignal(false);
  let checkedUrl: string | undefined;

  /** A browser that lacks only the video codec plays the sound, and reports no error. */
  function checkPicture({ currentTarget: video }: { currentTarget: HTMLVideoElement }) {
    if (video.videoWidth > 0 || video.currentTime < PICTURE_GRACE_SECONDS || checkedUrl === props.url) return;
    checkedUrl = props.url;
    // The file may really have only sound, unless the server found a size or a frame in it.
    if (props.file.media?.width) return stopIfBlank(video);
    const frame = new Image();
    frame.addEventListener("load", () => stopIfBlank(video));
    frame.src = props.poster;
  }

  function stopIfBlank(video: HTMLVideoElement) {
    if (video.videoWidth > 0) return;
    video.pause();
    setUnsupported(true);
  }

  /** On a busy machine, WebKit can report the size after the grace period. */
  function resumeWithPicture({ currentTarget: video }: { currentTarget: HTMLVideoElement }) {
    if (!isUnsupported() || video.error || video.videoWidth === 0) return;
    setUnsupported(false);
    // If the browser blocks playback, the user can still press Play.
    video.play().catch(() => {});
  }

  return (
    <>
      <video
        src={props.url}
        poster={props.poster}
        hidden={isUnsupported()}
        controls
        autoplay
        playsinline
        onTimeUpdate={checkPicture}
        onResize={resumeWithPicture}
        onError={({ currentTarget }) =>
          setUnsupported(currentTarget.error?.code !== MediaError.MEDIA_ERR_NETWORK)
        }
        onPlay={reclaimKeyboard}
        onPause={reclaimKeyboard}
        onSeeked={reclaimKeyboard}
        onVolumeChange={reclaimKeyboard}
        aria-label={props.file.name}
      />
      <Show when={isUnsupported()}>{props.fallback}</Show>
    </>
  );
}

/** After a click on a video control, Chromium would keep all key events inside the controls, even Esc. */
function reclaimKeyboard({ currentTarget: video }: { currentTarget: HTMLVideoElement }) {
  if (video.matches(":hover:focus-within")) video.focus();
}
