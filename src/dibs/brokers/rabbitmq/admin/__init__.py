"""Operations on whole queues. No job's run passes through this package.

`dead_letters.py` lists, replays and drops dead letters. The `move_*` files serve `dibs move`. `diagnosis.py` and
`management.py` serve `dibs doctor`. `browser.py` and `copier.py` read a queue and keep its messages.
"""
