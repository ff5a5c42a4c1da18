"""Stands in for a language model, so that the example runs without a provider."""

import asyncio
import json
import re
from collections.abc import AsyncIterator

from pydantic_ai import ModelMessage, ToolReturnPart, UserPromptPart
from pydantic_ai.models.function import AgentInfo, DeltaToolCall, DeltaToolCalls, FunctionModel

WORD_SECONDS = 0.08
ADVICE = (
    "Warm the pot first, and use a teaspoon of leaves for each cup. Green tea likes water at about "
    "75°C and two minutes; black tea takes it boiling, for four. Pour all of it out, so that the "
    "rest does not turn bitter. Good leaves give a second pot, and many people like that one best."
)


async def respond(
    messages: list[ModelMessage], _: AgentInfo
) -> AsyncIterator[str | DeltaToolCalls]:
    """Asks to refund an order if the message has a number, and otherwise talks about tea."""
    text, order = ADVICE, None
    match messages[-1].parts[-1]:
        case ToolReturnPart(content="refunded"):
            text = "Done. Your money is on its way."
        case ToolReturnPart(content=str(result)) if "has failed" in result:
            text = "The refund has failed. Please write to the shop."
        case ToolReturnPart():
            text = "All right, I have left the order as it is."
        case UserPromptPart(content=str(prompt)) if order := re.search(r"\d{1,9}", prompt):
            text = f"I can refund order {order[0]} once you approve it."
        case _:
            pass
    for word in text.split():
        await asyncio.sleep(WORD_SECONDS)
        yield word + " "
    if order:
        yield {0: DeltaToolCall("refund", json.dumps({"order": int(order[0])}))}


scripted_model = FunctionModel(stream_function=respond)
