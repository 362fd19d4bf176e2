"""Fills a folder with 40 photos, 6 PDFs and 2 videos, about 40 MB in all.

Each kind has its own color, by which the tests recognize its thumbnails on the screen. Noise keeps
the files from being compressed or deduplicated.
"""

import random
import subprocess
import sys
from pathlib import Path

from PIL import Image

# By default, Nemo shows no thumbnails for files above 1 MiB, on any disk.
SIZE = (1080, 810)


def noisy(color):
    noise = Image.frombytes("RGB", SIZE, random.randbytes(SIZE[0] * SIZE[1] * 3))
    return Image.blend(Image.new("RGB", SIZE, color), noise, 0.1)


random.seed(0)
folder = Path(sys.argv[1])
folder.mkdir()
for number in range(40):
    noisy("magenta").save(folder / f"photo-{number:02}.jpg", quality=96, subsampling=0)
for number in range(6):
    noisy("cyan").save(folder / f"doc-{number}.pdf", quality=96)
for number in range(2):
    source = f"color=lime:size=640x480:duration=0.16,noise=alls=20:allf=t:all_seed={number}"
    encoding = ["-c:v", "mpeg4", "-q:v", "1", folder / f"clip-{number}.mp4"]
    subprocess.run(["ffmpeg", "-v", "error", "-f", "lavfi", "-i", source, *encoding], check=True)
