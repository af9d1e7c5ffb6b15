"""Programs of TRL, sentence-transformers, timm and diffusers with tiny models, each with a kill and a newcomer.

`make test-frameworks` installs these packages and runs this file with pytest.
"""

import hashlib
import multiprocessing
import os
import signal
import time

import pccl
import pccl.torch
import pytest
import tokenizers
import torch
import transformers
from world import until

STEPS, KILL_AT = 24, 6


def tokenizer():
    words = ["<pad>", "<eos>", "<unk>", *(f"w{i}" for i in range(125))]
    made = tokenizers.Tokenizer(tokenizers.models.WordLevel({word: i for i, word in enumerate(words)}, "<unk>"))
    made.pre_tokenizer = tokenizers.pre_tokenizers.WhitespaceSplit()
    return transformers.PreTrainedTokenizerFast(tokenizer_object=made, pad_token="<pad>", eos_token="<eos>", unk_token="<unk>")


def saved(kind, config, folder):
    sizes = {"vocab_size": 128, "hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
    kind(config(**sizes, pad_token_id=0, eos_token_id=1)).save_pretrained(folder)
    tokenizer().save_pretrained(folder)
    return str(folder)


def table(**columns):
    import datasets

    return datasets.Dataset.from_dict({name: [make(i) for i in range(60)] for name, make in columns.items()})


def arguments(folder):
    quiet = {"report_to": [], "disable_tqdm": True, "save_strategy": "no", "bf16": False, "gradient_checkpointing": False}
    return {"output_dir": str(folder), "use_cpu": True, "max_steps": STEPS, "per_device_train_batch_size": 4, **quiet}


def fit(trainer, settings, after):
    callback = pccl.torch.TransformersCallback(**settings)

    class After(transformers.TrainerCallback):
        def on_step_end(self, *_, **__):
            after(callback.participant)

    trainer.add_callback(callback)
    trainer.add_callback(After())
    trainer.train()
    return trainer.model


def sft(folder, settings, after):
    import trl

    model = saved(transformers.LlamaForCausalLM, transformers.LlamaConfig, folder)
    rows = table(text=lambda i: f"w{i} w{i + 1} w{i + 2}")
    return fit(trl.SFTTrainer(model, trl.SFTConfig(**arguments(folder)), train_dataset=rows), settings, after)


def grpo(folder, settings, after):
    import trl

    def reward(prompts, completions, **_):
        assert len(set(prompts)) == 1, "a group of completions has several prompts"
        return [float(len(one)) for one in completions]

    model = saved(transformers.LlamaForCausalLM, transformers.LlamaConfig, folder)
    config = trl.GRPOConfig(**arguments(folder), num_generations=4, max_completion_length=3)
    return fit(trl.GRPOTrainer(model, reward, config, train_dataset=table(prompt="w{}".format)), settings, after)


def sentences(folder, settings, after):
    import sentence_transformers as st
    from sentence_transformers.sentence_transformer.losses import SoftmaxLoss

    model = st.SentenceTransformer(saved(transformers.BertModel, transformers.BertConfig, folder), device="cpu")
    loss, rows = SoftmaxLoss(model, 16, 3), table(a="w{}".format, b=lambda i: f"w{i * 7 % 60}", label=lambda i: i % 3)
    config = st.SentenceTransformerTrainingArguments(**arguments(folder))
    fit(st.SentenceTransformerTrainer(model, config, rows, loss=loss), settings, after)
    return loss  # it has the model and the classifier


def loop(model, loss_of, optimizer, scheduler, step_scheduler, settings, after):
    loader = torch.utils.data.DataLoader(torch.randn(40, 3, 16, 16), 4, shuffle=True)
    parts = {"optimizer": optimizer, "scheduler": scheduler, "loader": loader, "total_steps": STEPS}
    with pccl.torch.Participant(model, **parts, **settings) as peer:
        for images in peer.batches():
            loss_of(images).backward()
            optimizer.step()
            optimizer.zero_grad()
            step_scheduler(peer.steps + 1)
            peer.step()
            after(peer)
    return model


def timm_images(folder, settings, after):
    import timm
    from timm.scheduler import CosineLRScheduler

    model = timm.create_model("test_resnet", num_classes=2)
    optimizer = torch.optim.AdamW(model.parameters(), lr=1e-3)
    scheduler = CosineLRScheduler(optimizer, STEPS, t_in_epochs=False)
    return loop(model, lambda images: model(images).square().mean(), optimizer, scheduler, scheduler.step_update, settings, after)


def diffusion(folder, settings, after):
    import diffusers

    blocks = {"down_block_types": ["DownBlock2D"], "up_block_types": ["UpBlock2D"], "block_out_channels": [8]}
    model, noising = diffusers.UNet2DModel(16, layers_per_block=1, norm_num_groups=4, **blocks), diffusers.DDPMScheduler(10)
    optimizer = torch.optim.AdamW(model.parameters(), lr=1e-3)
    scheduler = diffusers.optimization.get_cosine_schedule_with_warmup(optimizer, 2, STEPS)

    def loss_of(images):
        noise, times = torch.randn_like(images), torch.randint(10, (len(images),))
        return (model(noising.add_noise(images, noise, times), times).sample - noise).square().mean()

    return loop(model, loss_of, optimizer, scheduler, lambda _: scheduler.step(), settings, after)


def peer_of(program, role, folder, master, killed, results):
    torch.set_num_threads(1)
    steps = []

    def after(peer):
        steps.append(peer.steps)
        if role == "victim" and peer.steps == KILL_AT:
            killed.set()
            time.sleep(0.1)
            os.kill(os.getpid(), signal.SIGKILL)

    if role == "newcomer":
        assert killed.wait(120)
    model = program(folder / role, {"master": master, "sync_every": 4, "min_peers": 2}, after)
    content = b"".join(one.contiguous().numpy().tobytes() for one in model.state_dict().values())
    results.put((role, steps[0], steps[-1], hashlib.sha256(content).hexdigest()))


@pytest.mark.parametrize("program", [sft, grpo, sentences, timm_images, diffusion])
def test_member_and_newcomer_end_with_one_model(master, tmp_path, program):
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["pccl.torch", "transformers.trainer", "trl.trainer.grpo_trainer", "sentence_transformers"])
    killed, results = context.Event(), context.Queue()
    roles = ["member", "newcomer", "victim"]
    processes = [context.Process(target=peer_of, args=(program, role, tmp_path, master, killed, results)) for role in roles]
    try:
        for process in processes:
            process.start()
        until(lambda: any(process.exitcode for process in processes), 240)
        assert processes[2].exitcode == -signal.SIGKILL
        member, newcomer = sorted(results.get(timeout=120) for _ in range(2))
    finally:
        for process in processes:
            process.kill()
    assert member[1] == 1 and newcomer[1] > KILL_AT and member[2:] == newcomer[2:] and member[2] == STEPS
