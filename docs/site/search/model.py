"""Exports the embedding model for the browser, with an embedding of each section of the manual."""

from __future__ import annotations

import base64
import html
import json
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any, TypeAlias

import numpy as np
import onnx
import onnxruntime
from huggingface_hub import hf_hub_download
from numpy.typing import NDArray
from tokenizers import Tokenizer

# static/search/model-license.txt has the credit and the license.
REPOSITORY = "Xenova/all-MiniLM-L6-v2"
REVISION = "751bff37182d3f1213fa05d7196b954e230abad9"

HEADING_WEIGHT = 0.25  # in a section's embedding, where its opening has 1
PHRASINGS_WEIGHT = 0.8  # the same, for all its phrasings together
OPENING_LENGTH = 280  # in characters; longer openings slow the build, and rank no better
MINOR_PAGE_WEIGHT = 0.7  # up to this weight only headings are embedded, which shortens the build

Array: TypeAlias = NDArray[Any]
Entry: TypeAlias = dict[str, Any]  # a section in Material's search index


class Model:
    """The embedding model. Creating it raises `OSError` if it cannot be downloaded."""

    def __init__(self) -> None:
        self._graph_path = _download("onnx/model_quantized.onnx")
        self._tokenizer_json = _download("tokenizer.json").read_text("utf-8")
        self._tokenizer = Tokenizer.from_str(self._tokenizer_json).compile()
        onnxruntime.disable_telemetry_events()
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = 1
        self._session = onnxruntime.InferenceSession(self._graph_path, options)

    def export(self, entries: list[Entry]) -> str:
        """Returns a script that passes the model and the entries' embeddings to loader.js."""
        titles = {entry["location"]: _prose(entry["title"]) for entry in entries}
        sections = {}
        for entry in entries:
            page = entry["location"].partition("#")[0]
            embedding = self._embed_section(entry, titles.get(page, ""))
            sections[entry["location"]] = _pack(embedding)
        exported = {
            "vocabulary": json.loads(self._tokenizer_json)["model"]["vocab"],
            "weights": {name: _pack(array) for name, array in self._weights()},
            "sections": sections,
        }
        credit = f"// Converted from {REPOSITORY}. See model-license.txt."
        return f"{credit}\nonSearchModel({json.dumps(exported)});\n"

    def _embed_section(self, entry: Entry, page_title: str) -> Array:
        """Returns a blend of the embeddings of a section's heading, opening and phrasings."""
        heading = _prose(entry["title"])
        if entry.get("boost", 1) <= MINOR_PAGE_WEIGHT:
            return self._embed(heading)
        text = f"{heading}. {_prose(entry['text'])}"
        if page_title != heading:
            text = f"{page_title}. {text}"
        opening = textwrap.shorten(text, OPENING_LENGTH, placeholder="")
        blend = self._embed(opening) + HEADING_WEIGHT * self._embed(heading)
        phrasings = entry.get("phrasings", [])
        for phrasing in phrasings:
            blend += PHRASINGS_WEIGHT / len(phrasings) * self._embed(phrasing)
        return blend / np.linalg.norm(blend)

    def _embed(self, text: str) -> Array:
        """Returns the unit vector of a text. encoder.js does the same for queries."""
        tokens = np.array([self._tokenizer.encode(text, padding=None).ids], dtype=np.int64)
        inputs = {
            "input_ids": tokens,
            "attention_mask": np.ones_like(tokens),
            "token_type_ids": np.zeros_like(tokens),
        }
        (states,) = self._session.run(None, inputs)
        mean = states[0].mean(axis=0)
        unit_vector: Array = mean / np.linalg.norm(mean)
        return unit_vector

    def _weights(self) -> Iterator[tuple[str, Array]]:
        """Yields the model's weights as floats, with their usual names and shapes in BERT."""
        graph = onnx.load(self._graph_path).graph
        arrays = {tensor.name: onnx.numpy_helper.to_array(tensor) for tensor in graph.initializer}

        def dequantize(name: str) -> Array:
            steps = arrays[f"{name}_quantized"].astype(np.float32) - arrays[f"{name}_zero_point"]
            weights: Array = steps * arrays[f"{name}_scale"]
            return weights

        for name, array in arrays.items():
            if name.endswith((".weight", ".bias")):
                yield name, array
        for kind in ("word", "position", "token_type"):
            name = f"embeddings.{kind}_embeddings.weight"
            yield name, dequantize(name)
        # The matrices are only numbered, but the nodes that use them are named after their layers.
        for node in graph.node:
            if node.op_type == "MatMulInteger":
                layer = node.name.removesuffix("/MatMul_quant").strip("/").replace("/", ".")
                yield f"{layer}.weight", dequantize(node.input[1].removesuffix("_quantized")).T


def _download(name: str) -> Path:
    """Returns the path of one of the model's files. Raises `OSError` if the download fails."""
    try:
        return Path(hf_hub_download(REPOSITORY, name, revision=REVISION))
    except Exception as error:
        # The library passes on the errors of its transports, which have no common base class.
        raise OSError(f"{name}: {error!r}") from error


def _prose(markup: str) -> str:
    """Returns the text of some HTML, without its code blocks."""
    return html.unescape(re.sub(r"<pre>.*?</pre>|<[^>]*>", "", markup, flags=re.DOTALL))


def _pack(array: Array) -> dict[str, str]:
    """Encodes a matrix or vector for encoder.js, as a byte per value and a scale per row."""
    rows = np.atleast_2d(array)
    scales = np.abs(rows).max(axis=1, keepdims=True, initial=1e-9) / np.iinfo(np.int8).max
    values = np.rint(rows / scales).astype(np.int8)
    return {
        "scales": base64.b64encode(scales.astype("<f4").tobytes()).decode(),
        "values": base64.b64encode(values.tobytes()).decode(),
    }
