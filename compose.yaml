# Runs a Larder server. Set DATA_DIR, PUID and PGID in a file named .env. See docs/guide/container.md.
services:
  larder:
    # Uses the image from `docker load` if there is one, and otherwise builds it from source.
    image: localhost/larder:latest
    pull_policy: never
    build: .
    user: "${PUID:-1000}:${PGID:-1000}"
    volumes:
      - type: bind
        source: "${DATA_DIR:?set it to the folder that will hold the drive}"
        target: /var/lib/larder
        # If the disk is not mounted, fail instead of creating an empty folder.
        bind: { create_host_path: false }
    ports: ["${PORT:-4918}:4918"]
    # Passes on Larder's own settings, such as LARDER_PUBLIC_URL.
    env_file: .env
    hostname: larder
    init: true
    restart: unless-stopped
    stop_grace_period: 90s
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
